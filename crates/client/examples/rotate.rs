//! Issues, rotates, replays and revokes a refresh token in a running cluster.
//!
//! ```text
//! JETON_ENDPOINTS=127.0.0.1:7401 cargo run --example rotate
//! ```

use std::time::Duration;

use jeton_client::admin::SettingsChange;
use jeton_client::{
    Check, Client, Config, Consistency, Error, NewFamily, Refusal, RevocationCause, RotateContext,
    Rotation, Validation,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::var("JETON_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:7401".into());
    let client = Client::connect(Config::new([endpoints])).await?;

    // Create the tenant unless it already exists.
    match client.admin().create_tenant("example", SettingsChange::new(), CALL_TIMEOUT).await {
        Ok(tenant) => println!("created the tenant {}", tenant.tenant),
        Err(Error::Failed { code: "ALREADY_EXISTS", .. }) => println!("the tenant already exists"),
        Err(error) => return Err(error.into()),
    }
    let tenant = client.tenant("example")?.strict();

    let new = NewFamily::new("alice", "web").device("laptop").attribute("region", "eu");
    let first_issued_token = tenant.create_family(new, CALL_TIMEOUT).await?;
    println!(
        "family {} was created at position {}",
        first_issued_token.family, first_issued_token.position
    );

    // Three callers present the same token concurrently. Only one of them rotates it, and all three
    // receive the same successor.
    let rotate =
        || tenant.rotate(&first_issued_token.token, RotateContext::new("web"), CALL_TIMEOUT);
    let (one, two, three) = tokio::try_join!(rotate(), rotate(), rotate())?;
    let mut successors = Vec::new();
    for rotation in [one, two, three] {
        match rotation {
            Rotation::Rotated(issued) => {
                println!("rotated to generation {}", issued.generation.0);
                successors.push(issued.token);
            }
            Rotation::Replayed(issued) => {
                println!("replayed generation {}", issued.generation.0);
                successors.push(issued.token);
            }
            other => return Err(format!("not expected: {other:?}").into()),
        }
    }

    if successors.iter().any(|successor| *successor != successors[0]) {
        return Err("the callers hold different successors".into());
    }
    let newest_token = &successors[0];

    match tenant.validate(newest_token, Check::new().client("web"), CALL_TIMEOUT).await? {
        Validation::Active(read) => println!("valid, for {}", read.value.subject),
        Validation::Refused(refusal) => return Err(format!("not valid: {refusal:?}").into()),
    }

    let revoke_response = tenant.revoke_token(newest_token, "web", CALL_TIMEOUT).await?;
    println!("revoked at position {}", revoke_response.position);
    match tenant.rotate(newest_token, RotateContext::new("web"), CALL_TIMEOUT).await? {
        Rotation::Refused(Refusal::Revoked(revocation))
            if revocation.cause == RevocationCause::Token =>
        {
            println!("the revoked token is refused");
        }
        other => return Err(format!("not expected: {other:?}").into()),
    }

    let family = tenant
        .get_family(first_issued_token.family, Consistency::Linearizable, CALL_TIMEOUT)
        .await?;
    if family.value.dead.is_none() {
        return Err("the family is still active".into());
    }
    Ok(())
}
