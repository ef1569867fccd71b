//! Mints tokens for callers that don't do their own cryptography. The node generates the secrets
//! that a client library would otherwise supply, and returns complete tokens.
//!
//! A `CreateFamily` request with `mint: true` gets a first token. A `Rotate` request that has the
//! token's text, but no successor, gets a successor that is sealed for the token's holder. The
//! request then runs like any other. The new secret stays in this node's memory until the token is
//! added to the response.
//!
//! The replicated state still contains only digests and seals. All callers that present the same
//! token get the same successor: the first rotation returns the successor that was minted for it,
//! and concurrent or retried rotations get that successor from its seal. The first token of a
//! family is derived from the request id, so that a retry returns the same token.
//!
//! A *family* is the chain of refresh tokens of one login. A *seal* is a successor's secret,
//! encrypted so that only the presented token can decrypt it. A *native* token has Jeton's format,
//! with a family id and a MAC, whereas an *opaque* token has no structure.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use jeton_core::ids::{ClientId, FamilyId, Generation, SecretDigest, TenantId};
use jeton_core::token::{NativeToken, Secret, opaque_digest, tenant_tag};
use jeton_seal as seal;
use jeton_seal::{NONCE_BYTES, SECRET_BYTES, SealContext, TextSealContext};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::{Failure, Violation, answer, check, reply};
use tonic::Status;
use zeroize::Zeroizing;

use crate::operations::mac_keys::MacKeys;
use crate::resources::random::random;

/// Stands in for the digest of a text that `opaque_digest` rejects.
const MALFORMED_TOKEN_DIGEST: SecretDigest = SecretDigest([0; 16]);

/// The token that this node has minted for an operation.
pub(crate) struct MintedToken {
    tenant: TenantId,
    token: TokenSecret,
    /// If the operation is a rotation, the presented token and the OAuth client that presented it.
    presented: Option<(TokenSecret, ClientId)>,
}

/// The secret part of a token, which only its holder has.
enum TokenSecret {
    Native { secret: Secret, family: FamilyId, generation: Generation },
    Opaque(Zeroizing<String>),
}

impl std::fmt::Debug for MintedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MintedToken").field("tenant", &self.tenant).finish_non_exhaustive()
    }
}

/// Mints a token if the request asks the node to, and rewrites the request to contain only digests
/// and seals.
pub(crate) fn mint(
    keys: &MacKeys,
    request: &mut Request,
) -> Result<Option<Arc<MintedToken>>, Failure> {
    let minted_token = match request {
        Request::CreateFamily(create) if create.mint => Some(mint_first_token(keys, create)?),
        Request::Rotate(rotate) if rotate.successor.is_none() => mint_successor(rotate)?,
        _ => None,
    };
    Ok(minted_token.map(Arc::new))
}

/// Mints the first token of a family.
fn mint_first_token(
    keys: &MacKeys,
    create: &mut v1::CreateFamilyRequest,
) -> Result<MintedToken, Failure> {
    let tenant = check::tenant(&create.tenant)?;
    if !create.secret_digest.is_empty() {
        let problem = "is set beside mint: send one of them";
        return Err(Violation::new("secret_digest", problem).into());
    }

    // A `RequestName` holds the request id, by which the cluster recognizes a retry.
    let request_name = create.request.as_mut();
    let request_name =
        request_name.ok_or_else(|| Violation::new("request", "is missing: name the request"))?;
    let request_id = check::request_id("request.id", &request_name.id)?;
    // The tenant's pepper ensures that a retry derives the same token. If this node doesn't know
    // the tenant yet, there is no earlier attempt to reproduce, so use a random pepper.
    let pepper = match keys.pepper(&tenant)? {
        Some(pepper) => pepper,
        None => random()?,
    };
    let seal::DerivedFamily { request: derived_request_id, family, secret } =
        seal::derive_family(&pepper, &tenant, request_id);

    // Rewrite the request as if the caller had minted the token itself.
    request_name.id = Bytes::copy_from_slice(&derived_request_id.0);
    if create.family_id.is_empty() {
        create.family_id = Bytes::copy_from_slice(&family.0);
    }
    create.mint = false;

    let (token, digest) = if create.opaque {
        opaque_token(secret.expose())
    } else {
        let family = check::family("family_id", &create.family_id)?;
        let digest = secret.digest();
        (TokenSecret::Native { secret, family, generation: Generation(0) }, digest)
    };
    create.secret_digest = Bytes::copy_from_slice(&digest.0);
    Ok(MintedToken { tenant, token, presented: None })
}

/// Mints the successor of a token that was presented as text, and adds the successor's digest and
/// seal to the request. Returns `None` if the request contains no token text.
fn mint_successor(rotate: &mut v1::RotateRequest) -> Result<Option<MintedToken>, Failure> {
    let text = match &rotate.token {
        Some(token) if !token.text.is_empty() => &token.text,
        _ => return Ok(None),
    };

    let tenant = check::tenant(&rotate.tenant)?;
    let client = check::client(&rotate.client)?;
    let secret = Zeroizing::new(random::<SECRET_BYTES>()?);
    let nonce: [u8; NONCE_BYTES] = random()?;

    // Encrypt the successor so that only the presented token can decrypt it. A text that doesn't
    // parse as a native token is treated as an opaque token.
    let (presented, token, digest, sealed) = match NativeToken::parse(text) {
        Ok(NativeToken { secret: presented, family, generation, .. }) => {
            let secret = Secret::new(*secret);
            let context = SealContext { tenant: &tenant, family, generation, client: &client };
            let sealed = seal::seal(&presented, context, &secret, &nonce);
            let digest = secret.digest();
            let token = TokenSecret::Native { secret, family, generation: generation.next() };
            (TokenSecret::Native { secret: presented, family, generation }, token, digest, sealed)
        }
        Err(_) => {
            let presented_digest = opaque_digest(text).unwrap_or(MALFORMED_TOKEN_DIGEST);
            let (token, digest) = opaque_token(&secret);
            let TokenSecret::Opaque(minted) = &token else { unreachable!("the token is opaque") };
            let presented = text.as_bytes();
            let context = TextSealContext {
                tenant: &tenant,
                presented,
                digest: presented_digest,
                client: &client,
            };
            let sealed = seal::seal_text(context, minted.as_bytes(), &nonce);
            (TokenSecret::Opaque(Zeroizing::new(text.clone())), token, digest, sealed)
        }
    };

    let secret_digest = Bytes::copy_from_slice(&digest.0);
    rotate.successor = Some(v1::Successor { secret_digest, seal: sealed });
    Ok(Some(MintedToken { tenant, token, presented: Some((presented, client)) }))
}

fn opaque_token(secret: &[u8; SECRET_BYTES]) -> (TokenSecret, SecretDigest) {
    let mut text = Zeroizing::new(String::with_capacity(SECRET_BYTES.div_ceil(3) * 4));
    URL_SAFE_NO_PAD.encode_string(secret, &mut text);
    let digest = opaque_digest(&text).expect("43 characters are enough for a token");
    (TokenSecret::Opaque(text), digest)
}

impl MintedToken {
    /// Writes the token into the response, if the operation issued one.
    pub(crate) fn add_token(&self, mut response: Response) -> Result<Response, Failure> {
        match &mut response {
            Response::CreateFamily(body) => {
                if let Some(v1::create_family_response::Outcome::Created(issued)) = &body.outcome {
                    body.token = self.format_token(&self.token, issued)?;
                }
            }
            Response::Rotate(body) => {
                use v1::rotate_response::Outcome;
                match &body.outcome {
                    Some(Outcome::Rotated(issued) | Outcome::Adopted(issued)) => {
                        body.token = self.format_token(&self.token, issued)?;
                    }
                    Some(Outcome::Replayed(v1::ReplayedToken { token: Some(issued), seal })) => {
                        body.token = self.format_token(&self.open_successor(seal)?, issued)?;
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(response)
    }

    /// Decrypts the successor that an earlier rotation of the presented token has stored in
    /// `sealed`.
    fn open_successor(&self, sealed: &[u8]) -> Result<TokenSecret, Failure> {
        let Some((presented, client)) = &self.presented else {
            return Err(reply::internal_error("a seal for a token that was not presented"));
        };

        let tenant = &self.tenant;
        let successor = match presented {
            &TokenSecret::Native { ref secret, family, generation } => {
                let context = SealContext { tenant, family, generation, client };
                let secret = seal::open(secret, context, sealed);
                let generation = generation.next();
                secret.map(|secret| TokenSecret::Native { secret, family, generation })
            }
            TokenSecret::Opaque(text) => {
                let digest = opaque_digest(text).unwrap_or(MALFORMED_TOKEN_DIGEST);
                let presented = text.as_bytes();
                let context = TextSealContext { tenant, presented, digest, client };
                seal::open_text(context, sealed).map(TokenSecret::Opaque)
            }
        };

        successor.map_err(|error| {
            let message = format!(
                "another caller has exchanged the token, and its seal can't be opened here: {error}"
            );
            Failure::from(Status::failed_precondition(message))
        })
    }

    fn format_token(
        &self,
        token: &TokenSecret,
        issued: &v1::IssuedToken,
    ) -> Result<String, Failure> {
        let issued_token = answer::decode_issued("token", issued).map_err(Failure::from)?;
        let (secret, family, generation) = match token {
            TokenSecret::Opaque(text) => return Ok(text.to_string()),
            TokenSecret::Native { secret, family, generation } => {
                (secret.clone(), *family, *generation)
            }
        };

        let key =
            issued_token.key.ok_or_else(|| reply::internal_error("a native token has no mac"))?;
        let kid = key.kid;
        let mac = key.mac;
        let tenant_tag = tenant_tag(&self.tenant);
        let token = NativeToken { kid, tenant_tag, family, generation, secret, mac };
        Ok(token.format().expose().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_the_token() {
        let (token, _) = opaque_token(&[7; 32]);
        let minted = MintedToken { tenant: TenantId::new("acme").unwrap(), token, presented: None };
        assert_eq!(format!("{minted:?}"), r#"MintedToken { tenant: acme, .. }"#);
    }

    #[test]
    fn minted_opaque_token_has_a_valid_format() {
        let (TokenSecret::Opaque(text), digest) = opaque_token(&[0xff; 32]) else {
            panic!("not an opaque token")
        };
        assert_eq!((text.len(), opaque_digest(&text)), (43, Some(digest)));
    }
}
