//! The text of an invitation. It contains a secret, so no error may quote it.
//!
//! ```text
//! "jinv_" base64url(version ‖ secret ‖ number of keys ‖ keys ‖ addresses ‖ checksum)
//! ```
//!
//! The last key may be [`CLUSTER_TAG`] and the cluster's id instead. Release 0.4.0 takes that for
//! the hash of a key that no node has.

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jeton_core::ids::ClusterId;
use sha2::{Digest as _, Sha256};

use jeton_cli_base::input::secret_args::bare_token;
use jeton_cli_base::output::exit::UsageError;

const PREFIX: &str = "jinv_";
const FORMAT_VERSION: u8 = 1;
/// The checksum is the start of a SHA-256 hash. It detects only mistakes in copying.
const CHECKSUM_BYTES: usize = 4;

const CLUSTER_TAG: [u8; 16] = *b"jeton cluster id";

/// An invitation, as the joining host receives it.
pub struct InvitationText {
    /// The secret that admits one node.
    pub secret: [u8; 32],
    /// The hashes of the members' keys. Only a node with such a key may receive the secret.
    pub keys: Vec<[u8; 32]>,
    /// The members' client addresses.
    pub addresses: Vec<String>,
    /// The inviting cluster. `None` in an invitation from release 0.4.0.
    pub cluster: Option<ClusterId>,
}

impl InvitationText {
    /// Parses an invitation, and ignores surrounding whitespace and quotes.
    pub fn parse(text: &str) -> Result<Self> {
        let Some(encoded) = bare_token(text).strip_prefix(PREFIX) else {
            return Err(UsageError::error(format!(
                "this is not an invitation: jeton invite prints one, which begins with {PREFIX}"
            )));
        };
        let damaged = || UsageError::error("the invitation is damaged: copy all of it again");
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| damaged())?;
        match strip_checksum(&bytes).ok_or_else(damaged)? {
            [FORMAT_VERSION, fields @ ..] => Self::decode(fields).ok_or_else(damaged),
            _ => Err(UsageError::error("the invitation is from a newer release: upgrade jeton")),
        }
    }

    /// Returns the text that `jeton join` takes.
    pub fn to_text(&self) -> String {
        let mut keys: Vec<_> = self.keys.iter().map(|key| key.to_vec()).collect();
        keys.extend(self.cluster.map(|cluster| [CLUSTER_TAG, cluster.0].concat()));
        let key_count = u8::try_from(keys.len()).unwrap_or(u8::MAX);
        let mut bytes = vec![FORMAT_VERSION];
        bytes.extend(self.secret);
        bytes.push(key_count);
        bytes.extend(keys.iter().take(usize::from(key_count)).flatten());
        bytes.extend(self.addresses.join(",").bytes());
        let hash = Sha256::digest(&bytes);
        bytes.extend_from_slice(&hash[..CHECKSUM_BYTES]);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    fn decode(fields: &[u8]) -> Option<Self> {
        let (secret, rest) = fields.split_first_chunk::<32>()?;
        let (key_count, rest) = rest.split_first()?;
        let (keys, addresses) = rest.split_at_checked(usize::from(*key_count) * 32)?;
        let mut keys = keys.as_chunks::<32>().0.to_vec();
        let cluster = keys.pop_if(|key| key.starts_with(&CLUSTER_TAG));
        if keys.is_empty() || addresses.is_empty() {
            return None;
        }
        Some(Self {
            secret: *secret,
            keys,
            cluster: cluster.and_then(|key| key.last_chunk().copied()).map(ClusterId),
            addresses: std::str::from_utf8(addresses).ok()?.split(',').map(str::to_owned).collect(),
        })
    }
}

fn strip_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    Sha256::digest(content).starts_with(checksum).then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = "jinv_AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAgICAgICAgICAgICAgICA\
        gICAgICAgICAgICAgICAgICAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwNhOjEsWzo6MV06Mul_6C0";

    #[test]
    fn invitation_format_is_stable() {
        let invitation = InvitationText::parse(&format!(" {GOLDEN}\r\n")).unwrap();
        assert_eq!(invitation.secret, [1; 32]);
        assert_eq!(invitation.keys, [[2; 32], [3; 32]]);
        assert_eq!(invitation.addresses, ["a:1", "[::1]:2"]);
        assert_eq!(invitation.to_text(), GOLDEN);

        let cluster = Some(ClusterId([4; 16]));
        let parsed =
            InvitationText::parse(&InvitationText { cluster, ..invitation }.to_text()).unwrap();
        assert_eq!((parsed.cluster, parsed.keys), (cluster, vec![[2; 32], [3; 32]]));
    }

    #[test]
    fn truncated_or_changed_invitation_is_refused() {
        for index in 0..GOLDEN.len() {
            let (start, rest) = GOLDEN.split_at(index);
            let other = if rest.starts_with('A') { 'B' } else { 'A' };
            assert!(InvitationText::parse(start).is_err(), "{index}");
            let changed = format!("{start}{other}{}", &rest[1..]);
            assert!(InvitationText::parse(&changed).is_err(), "{index}");
        }
    }
}
