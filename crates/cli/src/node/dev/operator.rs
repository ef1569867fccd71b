//! The first operator of `jeton dev --set access_control=true`.
//!
//! A new cluster has no identities, so it accepts only the client certificates that the setting
//! `access_operators` names. `jeton dev` issues such a certificate for each run, prepares the
//! tenant with it, and prints its path for the user.

use jeton_client::admin::Identity;
use jeton_client::{Client, Role};
use jeton_nodes::pki::OPERATOR_NAME;
use jeton_server::config::{Setting, list};
use tokio::time::Instant;

use super::NodeSettings;

/// The name of the identity that has the operator's certificate.
pub(super) const IDENTITY: &str = "jeton-dev";

/// Returns whether `jeton dev` must issue an operator certificate: access control is on, and the
/// user has given no `client_tls*` settings.
pub(super) fn is_needed(settings: &NodeSettings) -> bool {
    let access_control = settings.get("access-control").map(|text| bool::from_text(text));
    let has_own_tls = settings.keys().any(|key| key.starts_with("client-tls"));
    matches!(access_control, Some(Ok(true))) && !has_own_tls
}

/// Adds the operator to the list `access_operators`.
pub(super) fn add_to_settings(settings: &mut NodeSettings) {
    let operators = settings.entry("access-operators".to_owned()).or_default();
    *operators = list::concat(&[operators, OPERATOR_NAME]);
}

/// Grants the operator all roles, because the role `operator` alone gives no access to logins.
pub(super) async fn grant_all_roles(client: &Client, deadline: Instant) -> anyhow::Result<()> {
    let identities = client.admin().identities(deadline).await?;
    if identities.iter().any(|identity| identity.name == IDENTITY) {
        // An earlier run with the same `--data-dir` has created the identity.
        return Ok(());
    }

    let mut identity = Identity::new(IDENTITY);
    identity.certificates.push(OPERATOR_NAME.to_owned());
    for role in Role::ALL {
        let all_tenants = None;
        identity.grant(role, all_tenants);
    }
    client.admin().set_identity(&identity, None, deadline).await?;
    Ok(())
}
