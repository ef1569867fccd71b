//! Formats the Shared Signals streams that a command has left without an owner, for example by
//! deleting the OAuth client that owned them.

use jeton_client::admin::ReleasedStream;

use jeton_cli_base::output::CliOutput;

/// Formats the streams that have lost their owner. Returns an empty output if there are none.
pub(super) fn output(streams: Vec<ReleasedStream>) -> CliOutput {
    if streams.is_empty() {
        return CliOutput::default();
    }

    let format_stream = |ReleasedStream { tenant, id, disabled, .. }| {
        let outcome = if disabled { "disabled" } else { "stays, since an operator created it" };
        CliOutput::default()
            .row("stream", format!("{id} in {tenant}: {outcome}"))
            .json("tenant", tenant)
            .json("stream", id)
            .json("disabled", disabled)
    };

    CliOutput::default().parts("streams", streams.into_iter().map(format_stream)).note(
        "\nThese streams have no owner now. Delete one with `jeton stream delete`, or hand it over \
         with `jeton stream set STREAM --owner NAME --status enabled`.",
    )
}
