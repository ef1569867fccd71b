//! `jeton check`: checks whether an access token may still be used.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use jeton_client::{Access, Basis, Claims, Consistency, FamilyId, Position, UnixMs};

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ConnectionFlags, TenantFlag};
use jeton_cli_base::input::parse::family_id;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::refusal::cause;
use jeton_cli_base::output::{CliOutput, OutputFormat, duration, time};

const NOTES: &str = "\
Exit code 0 if it is active, 1 if it is denied. Signature and expiry are not checked.";

/// The arguments of `jeton check`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
#[command(override_usage = "jeton check [OPTIONS] <--jti <JTI>|--subject <ID>|…>")]
pub struct CheckArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// The tenant.
    #[command(flatten)]
    pub tenant: TenantFlag,
    /// Accept a result that is stale by up to this long, at most 1m. Default: the result reflects
    /// every acknowledged write.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub max_age: Option<Duration>,
    /// The access token's claims.
    #[command(flatten)]
    pub claims: ClaimArgs,
}

/// The access token's claims. Give as many as you can.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct ClaimArgs {
    /// The token's `jti` claim. Needs `--client`.
    #[arg(long, requires = "client")]
    pub jti: Option<String>,
    /// The token's `sub` claim.
    #[arg(long, value_name = "ID")]
    pub subject: Option<String>,
    /// The token's `client_id` claim.
    #[arg(long, value_name = "ID")]
    pub client: Option<String>,
    /// The device that the token was issued to.
    #[arg(long, value_name = "ID")]
    pub device: Option<String>,
    /// The token's `sid` claim: the session that it was issued in.
    #[arg(long, value_name = "ID")]
    pub session: Option<String>,
    /// The token's family: 32 hexadecimal digits.
    #[arg(long, value_name = "FAMILY", value_parser = family_id)]
    pub family: Option<FamilyId>,
    /// The token's `jpos` claim: the log position in the response on which the token was issued.
    #[arg(long)]
    pub position: Option<u64>,
    /// The token's `iat` claim: Unix seconds, milliseconds, or RFC 3339.
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    pub issued_at: Option<UnixMs>,
}

impl ClaimArgs {
    fn as_claims(&self) -> Claims<'_> {
        Claims {
            jti: self.jti.as_deref(),
            subject: self.subject.as_deref(),
            client: self.client.as_deref(),
            device: self.device.as_deref(),
            session: self.session.as_deref(),
            family: self.family,
            position: self.position.map(Position),
            issued_at: self.issued_at,
        }
    }
}

/// Checks the claims against the tenant's revocations. Returns `Exit::Refused` if the token is
/// denied.
pub async fn run(args: CheckArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let tenant = connect::tenant(&args.connection, &args.tenant).await?;
    let consistency = args.max_age.map_or(Consistency::Linearizable, Consistency::Bounded);
    let claims = [args.claims.as_claims()];
    let response = tenant.check_access(&claims, consistency, args.connection.timeout).await?;
    let access =
        response.value.first().copied().context("the node sent no result for the token")?;

    format.print(&output(access, response.position))?;
    Ok(if access == Access::Active { Exit::Ok } else { Exit::Refused })
}

/// Formats the result of an access check that reflects the log up to `position`.
fn output(access: Access, position: Position) -> CliOutput {
    let output = match access {
        Access::Denied(denied) => {
            let basis = basis_name(denied.basis);
            let cause = cause(denied.cause);
            let revoked_position = denied.position;
            CliOutput::result("DENIED")
                .json("basis", basis)
                .json("cause", cause)
                .json("revoked_position", revoked_position.to_string())
                .json("revoked_at_unix_ms", denied.at.0)
                .at_terminal("since", &time::format(denied.at.0))
                .at_terminal("why", explain_denial(denied.basis))
                .note(format!(
                    "Denied by {basis}: revoked ({cause}) at position {revoked_position}."
                ))
        }
        Access::Active => CliOutput::result("ACTIVE").at_terminal(
            "why",
            "no revocation or suspension matches these claims. That doesn't show that such a \
             token or user exists",
        ),
    };

    output.labelled("position", "as of position", position.to_string())
}

/// Explains why a token is denied.
fn explain_denial(basis: Basis) -> &'static str {
    match basis {
        Basis::Jti => "this token was revoked",
        Basis::Suspension => "its user, app or tenant is suspended, until jeton resume",
        Basis::Session => "its session has ended",
        Basis::Family => "its login has ended, or is suspended",
        Basis::IssuedAt => {
            "a logout denies the tokens that were issued before it, or up to 5 s later. Without \
             --issued-at or --position, a token counts as one of them. The user can log in again"
        }
        _ => "the token was issued before a logout that covers it",
    }
}

/// Returns the API's name for the rule by which an access token was denied. For example, `JTI`
/// means that this one token was revoked by its id.
fn basis_name(basis: Basis) -> &'static str {
    match basis {
        Basis::Jti => "JTI",
        Basis::Suspension => "SUSPENSION",
        Basis::Session => "SESSION",
        Basis::Family => "FAMILY",
        Basis::Position => "POSITION",
        Basis::IssuedAt => "IAT",
        _ => "OTHER",
    }
}

#[cfg(test)]
mod tests {
    use jeton_client::{Denied, RevocationCause};

    use super::*;

    #[test]
    fn denied_token_json_has_reason_and_position() {
        let denial = Denied {
            basis: Basis::IssuedAt,
            cause: RevocationCause::Cutoff,
            position: Position(1 << 60),
            at: UnixMs(5),
        };

        let json = serde_json::to_value(output(Access::Denied(denial), Position(9))).unwrap();
        assert_eq!(json["result"], "DENIED");
        assert_eq!((&json["basis"], &json["cause"]), (&"IAT".into(), &"CUTOFF".into()));
        assert_eq!(json["revoked_position"], "1152921504606846976");

        let json = serde_json::to_value(output(Access::Active, Position(9))).unwrap();
        assert_eq!((json["result"].as_str(), json.get("basis")), (Some("ACTIVE"), None));
    }
}
