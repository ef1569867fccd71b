//! Formats the results of creating and rotating a token.

use jeton_client::{Generation, Issued, Position};

use jeton_cli_base::output::CliOutput;

/// Formats an issued token. This deliberately prints the token in plain text.
pub fn issued<T>(result: &'static str, token: &str, issued: &Issued<T>) -> CliOutput {
    // Creating a family can evict the user's oldest families, to stay within `--cap`.
    let evicted_families: Vec<String> = issued.evicted.iter().map(ToString::to_string).collect();
    let quota_note = "The tenant keeps more families than its soft quota.";

    CliOutput::result(result)
        .field("token", token)
        .field("family", issued.family.to_string())
        .field("generation", issued.generation.0)
        .field("position", issued.position.to_string())
        .json("expires_at_unix_ms", issued.expires_at.0)
        .json("idle_expires_at_unix_ms", issued.idle_expires_at.0)
        .notes(evicted_families.iter().map(|family| format!("Revoked to make room: {family}")))
        .json_if("evicted", (!evicted_families.is_empty()).then_some(evicted_families))
        .json_if("over_soft_quota", issued.over_soft_quota.then_some(true))
        .notes(issued.over_soft_quota.then_some(quota_note))
}

/// Formats the response to a superseded token, whose successor has already been rotated too.
pub fn superseded_output(newest_generation: Generation, position: Position) -> CliOutput {
    CliOutput::result("SUPERSEDED")
        .labelled("head_generation", "head", newest_generation.0)
        .json("position", position.to_string())
        .note("Another caller has a newer token of this login: use that one.")
}
