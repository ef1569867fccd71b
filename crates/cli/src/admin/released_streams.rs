//! Formats the Shared Signals streams that a command has left without an owner, for example by
//! deleting the OAuth client that owned them.

use jeton_client::admin::ReleasedStream;

use jeton_cli_base::output::Printout;

/// Formats the streams that have lost their owner. Returns an empty printout if there are none.
pub(super) fn printout(streams: Vec<ReleasedStream>) -> Printout {
    if streams.is_empty() {
        return Printout::default();
    }

    let format_stream = |ReleasedStream { tenant, id, disabled, .. }| {
        let outcome = if disabled { "disabled" } else { "stays, since an operator created it" };
        Printout::default()
            .row("stream", format!("{id} in {tenant}: {outcome}"))
            .json("tenant", tenant)
            .json("stream", id)
            .json("disabled", disabled)
    };

    Printout::default().parts("streams", streams.into_iter().map(format_stream)).note(
        "\nThese streams have no owner now. Delete one with `jeton stream delete`, or hand it over \
         with `jeton stream set STREAM --owner NAME --status enabled`.",
    )
}
