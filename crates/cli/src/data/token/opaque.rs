//! Native and opaque tokens on the command line. Native ones begin with `jrt_`, all other texts are
//! opaque. For opaque tokens, this module also mints, as an authorization server would.

use jeton_client::{
    Entropy as _, Issued, OpaqueRotation, OpaqueToken, OpaqueTokenError, OsEntropy, RefreshToken,
    RotateContext, Tenant,
};
use jeton_core::text::hex;
use jeton_core::token::OPAQUE_BYTES_MIN;

use super::issued::{issued, superseded};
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
        Self::parse(&secret_args::text(argument)?)
    }

    /// Parses a token, ignoring pasted quotes, whitespace and a `Bearer` prefix. Errors never
    /// contain the token.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let text = secret_args::bare_token(text);
        let wrong = |error: &dyn std::fmt::Display| Usage::error(format!("the token: {error}"));
        if text.starts_with(jeton_core::token::PREFIX) {
            return RefreshToken::parse(text).map(Self::Native).map_err(|error| wrong(&error));
        }
        if text.contains(char::is_whitespace) || text.contains(char::is_control) {
            return Err(wrong(&"it contains a space or a line break: copy it in one piece"));
        }
        OpaqueToken::new(text).map(Self::Opaque).map_err(|error| match error {
            OpaqueTokenError::Short { .. } => wrong(&format!(
                "it is too short: copy all of it. Jeton's own refresh tokens begin with jrt_, and \
                 others have at least {OPAQUE_BYTES_MIN} bytes"
            )),
            _ => wrong(&error),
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
pub fn opaque(result: &'static str, it: &Issued<OpaqueToken>) -> Printout {
    issued(result, it.token.expose(), it)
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
        OpaqueRotation::Rotated(it) => (opaque("ROTATED", &it), Exit::Ok),
        OpaqueRotation::Replayed(it) => (opaque("REPLAYED", &it).legend(super::REPLAYED), Exit::Ok),
        OpaqueRotation::Adopted(it) => (opaque("ADOPTED", &it), Exit::Ok),
        OpaqueRotation::Superseded { head, position } => {
            (superseded(head, position), Exit::Refused)
        }
        OpaqueRotation::Refused(refusal) => (refused(refusal), Exit::Refused),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_token_is_a_usage_error_that_does_not_repeat_it() {
        for broken in ["jrt_c29tZXRoaW5nIHNlY3JldA", "c29tZXRoaW5n"] {
            let error = TokenArgument::read(broken).err().unwrap();
            assert_eq!(Exit::of(&error), Exit::Usage);
            assert!(!error.to_string().contains("c29tZ"), "{error}");
        }
    }

    #[test]
    fn a_pasted_token_is_the_token() {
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
        let one = mint().unwrap();
        let other = mint().unwrap();
        assert!(one != other && one.expose().len() == 64);
        assert!(matches!(TokenArgument::read(one.expose()), Ok(TokenArgument::Opaque(_))));
    }
}
