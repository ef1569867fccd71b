//! Native and opaque tokens on the command line. Native ones begin with `jrt_`, all other texts are
//! opaque. For opaque tokens, this module also mints, as an authorization server would.

use jeton_client::{
    Entropy as _, Issued, OpaqueRotation, OpaqueToken, OpaqueTokenError, OsEntropy, RefreshToken,
    RotateContext, Tenant,
};
use jeton_core::text::hex;
use jeton_core::token::OPAQUE_BYTES_MIN;

use super::issued::{issued, superseded_printout};
use jeton_cli_base::input::secret_args;
use jeton_cli_base::output::Printout;
use jeton_cli_base::output::exit::{Exit, Usage};
use jeton_cli_base::output::refusal::refused;

/// Number of random bytes in a minted token.
const MINTED_BYTES: usize = 32;

/// A token from the command line.
pub enum TokenArgument {
    /// `jrt_…`
    Native(RefreshToken),
    /// Anything else.
    Opaque(OpaqueToken),
}

impl TokenArgument {
    /// Reads a token from the command line, or with `-` from standard input.
    pub fn read(argument: &str) -> anyhow::Result<Self> {
        Self::parse(&secret_args::read_argument(argument)?)
    }

    /// Parses a token, ignoring pasted quotes, whitespace and a `Bearer` prefix. Errors never
    /// contain the token.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let text = secret_args::bare_token(text);
        let usage_error =
            |error: &dyn std::fmt::Display| Usage::error(format!("the token: {error}"));
        if text.starts_with(jeton_core::token::PREFIX) {
            return RefreshToken::parse(text)
                .map(Self::Native)
                .map_err(|error| usage_error(&error));
        }
        if text.contains(char::is_whitespace) || text.contains(char::is_control) {
            return Err(usage_error(&"it contains a space or a line break: copy it in one piece"));
        }
        OpaqueToken::new(text).map(Self::Opaque).map_err(|error| match error {
            OpaqueTokenError::Short { .. } => usage_error(&format!(
                "it is too short: copy all of it. Jeton's own refresh tokens begin with jrt_, and \
                 others have at least {OPAQUE_BYTES_MIN} bytes"
            )),
            _ => usage_error(&error),
        })
    }
}

/// Mints an opaque token: 32 random bytes in hexadecimal.
pub fn mint() -> anyhow::Result<OpaqueToken> {
    let mut bytes = [0; MINTED_BYTES];
    OsEntropy.fill(&mut bytes)?;
    Ok(OpaqueToken::new(&hex::encode(&bytes))?)
}

/// Formats an opaque token that was issued.
pub fn opaque_printout(result: &'static str, issuance: &Issued<OpaqueToken>) -> Printout {
    issued(result, issuance.token.expose(), issuance)
}

/// Exchanges an opaque token for a newly minted one, and formats the result.
pub async fn rotate(
    tenant: &Tenant,
    token: &OpaqueToken,
    context: RotateContext,
    timeout: std::time::Duration,
) -> anyhow::Result<(Printout, Exit)> {
    let successor = mint()?;
    Ok(match tenant.rotate_opaque(token, &successor, context, timeout).await? {
        OpaqueRotation::Rotated(issuance) => (opaque_printout("ROTATED", &issuance), Exit::Ok),
        OpaqueRotation::Replayed(issuance) => {
            (opaque_printout("REPLAYED", &issuance).legend(super::REPLAYED_LEGEND), Exit::Ok)
        }
        OpaqueRotation::Adopted(issuance) => (opaque_printout("ADOPTED", &issuance), Exit::Ok),
        OpaqueRotation::Superseded { head, position } => {
            (superseded_printout(head, position), Exit::Refused)
        }
        OpaqueRotation::Refused(refusal) => (refused(refusal), Exit::Refused),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_token_is_not_echoed_in_usage_error() {
        for broken in ["jrt_c29tZXRoaW5nIHNlY3JldA", "c29tZXRoaW5n"] {
            let error = TokenArgument::read(broken).err().unwrap();
            assert_eq!(Exit::from_error(&error), Exit::Usage);
            assert!(!error.to_string().contains("c29tZ"), "{error}");
        }
    }

    #[test]
    fn pasted_token_is_stripped_of_surrounding_text() {
        let token = mint().unwrap();
        let text = token.expose();
        for pasted in [format!("{text}\r\n"), format!("\"{text}\""), format!("Bearer {text}")] {
            let TokenArgument::Opaque(read) = TokenArgument::parse(&pasted).unwrap() else {
                panic!("native")
            };
            assert_eq!(read, token);
        }
        assert!(TokenArgument::parse(&format!("{text}\n{text}")).is_err(), "two of them");
    }

    #[test]
    fn minted_tokens_are_opaque_and_differ() {
        let first = mint().unwrap();
        let second = mint().unwrap();
        assert!(first != second && first.expose().len() == 64);
        assert!(matches!(TokenArgument::read(first.expose()), Ok(TokenArgument::Opaque(_))));
    }
}
