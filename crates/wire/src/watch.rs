//! Converts the feed of revocations between messages and core types.

use bytes::Bytes;
use jeton_types::command::Suspendable;
use jeton_types::feed::{Change, FeedEntry};
use jeton_types::ids::{ClusterId, Position, UnixMs};

use crate::check::{self, Violation};
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::revocation;

/// A cursor in a cluster's revocation feed, from which a watcher can resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedPlace {
    /// The id of the cluster. The cursor's position is only valid in this cluster.
    pub cluster: ClusterId,
    /// The watcher has received all changes up to and including this position.
    pub position: Position,
    /// The cluster's time at `position`.
    pub at: UnixMs,
}

/// Encodes a feed cursor.
#[must_use]
pub fn encode_cursor(cursor: &FeedPlace) -> v1::FeedPosition {
    v1::FeedPosition {
        cluster_id: Bytes::copy_from_slice(&cursor.cluster.0),
        position: cursor.position.0,
        at_unix_ms: cursor.at.0,
    }
}

/// Decodes a feed cursor.
///
/// # Errors
/// Returns a [`Violation`] if `cluster_id` is invalid.
pub fn decode_cursor(field: &str, pb: &v1::FeedPosition) -> Result<FeedPlace, Violation> {
    let cluster = ClusterId::from_slice(&pb.cluster_id)
        .map_err(|error| Violation::new(&format!("{field}.cluster_id"), error.to_string()))?;
    Ok(FeedPlace { cluster, position: Position(pb.position), at: UnixMs(pb.at_unix_ms) })
}

/// Encodes an entry of the revocation feed for watchers. Omits the changes that are only meant for
/// receivers of Shared Signals.
#[must_use]
pub fn encode_event(cluster: ClusterId, entry: &FeedEntry) -> v1::RevocationEvent {
    let cursor = FeedPlace { cluster, position: entry.position, at: entry.at };
    v1::RevocationEvent {
        at: Some(encode_cursor(&cursor)),
        // An entry that never expires is sent without an expiry time.
        until_unix_ms: (entry.until != UnixMs(u64::MAX)).then_some(entry.until.0),
        changes: entry
            .changes
            .iter()
            .filter(|change| change.is_revocation())
            .map(encode_change)
            .collect(),
    }
}

fn encode_change(change: &Change) -> v1::RevocationChange {
    use v1::revocation_change::Change as WireChange;
    let pb = match change {
        Change::FamilyRevoked { family, cause } => {
            Some(WireChange::FamilyRevoked(v1::FamilyRevoked {
                family_id: family.to_wire(),
                cause: cause.to_wire(),
            }))
        }
        Change::SessionEnded { session } => Some(WireChange::SessionEnded(session.to_wire())),
        Change::Cutoff { subject, client, device, session, except } => {
            let (except_family_ids, except_sessions) = revocation::encode_except(except);
            Some(WireChange::Cutoff(v1::CutoffMade {
                subject: subject.to_wire(),
                client: client.to_wire(),
                device: device.to_wire(),
                session: session.to_wire(),
                except_family_ids,
                except_sessions,
            }))
        }
        Change::Reauthentication { subject } => {
            Some(WireChange::ReauthenticationOf(subject.to_wire()))
        }
        Change::AccessTokenRevoked { jti, client } => {
            let jti = jti.to_wire();
            let client = client.to_wire();
            Some(WireChange::AccessTokenRevoked(v1::AccessTokenRevoked { jti, client }))
        }
        Change::Suspended { what } => Some(WireChange::Suspended(encode_suspension_target(what))),
        Change::Resumed { what } => Some(WireChange::Resumed(encode_suspension_target(what))),
        // A kind of change that this function can't encode is sent as an empty message. The client
        // then reports a decoding error, instead of silently missing the change.
        _ => None,
    };
    v1::RevocationChange { change: pb }
}

fn encode_suspension_target(what: &Suspendable) -> v1::SuspendedRoot {
    use v1::suspended_root::Root;
    let root = match what {
        Suspendable::Subject(subject) => Root::Subject(subject.to_wire()),
        Suspendable::Client(client) => Root::Client(client.to_wire()),
        Suspendable::Family(family) => Root::FamilyId(family.to_wire()),
        Suspendable::Tenant => Root::WholeTenant(true),
    };
    v1::SuspendedRoot { root: Some(root) }
}

/// Decodes an entry, and the id of its cluster.
///
/// # Errors
/// [`Violation`] if the message violates the protocol, or belongs to a newer version of it.
pub fn decode_event(pb: v1::RevocationEvent) -> Result<(ClusterId, FeedEntry), Violation> {
    let cursor = decode_cursor("at", &check::required("at", pb.at)?)?;
    let changes = pb.changes.into_iter().map(decode_change).collect::<Result<_, _>>()?;
    let until = UnixMs(pb.until_unix_ms.unwrap_or(u64::MAX));
    Ok((cursor.cluster, FeedEntry { position: cursor.position, at: cursor.at, until, changes }))
}

fn decode_change(pb: v1::RevocationChange) -> Result<Change, Violation> {
    use v1::revocation_change::Change as WireChange;
    Ok(match check::required("changes.change", pb.change)? {
        WireChange::FamilyRevoked(message) => Change::FamilyRevoked {
            family: decode_field("family_id", message.family_id)?,
            cause: decode_field("cause", message.cause)?,
        },
        WireChange::SessionEnded(session) => {
            Change::SessionEnded { session: decode_field("session", session)? }
        }
        WireChange::Cutoff(message) => Change::Cutoff {
            subject: decode_field("subject", message.subject)?,
            client: decode_field("client", message.client)?,
            device: decode_field("device", message.device)?,
            session: decode_field("session", message.session)?,
            except: revocation::decode_spared(
                &message.except_family_ids,
                &message.except_sessions,
            )?,
        },
        WireChange::ReauthenticationOf(subject) => {
            Change::Reauthentication { subject: decode_field("subject", subject)? }
        }
        WireChange::AccessTokenRevoked(message) => Change::AccessTokenRevoked {
            jti: decode_field("jti", message.jti)?,
            client: decode_field("client", message.client)?,
        },
        WireChange::Suspended(message) => {
            Change::Suspended { what: decode_suspension_target(message)? }
        }
        WireChange::Resumed(message) => {
            Change::Resumed { what: decode_suspension_target(message)? }
        }
    })
}

fn decode_suspension_target(pb: v1::SuspendedRoot) -> Result<Suspendable, Violation> {
    use v1::suspended_root::Root;
    Ok(match check::required("root", pb.root)? {
        Root::Subject(subject) => Suspendable::Subject(decode_field("subject", subject)?),
        Root::Client(client) => Suspendable::Client(decode_field("client", client)?),
        Root::FamilyId(family) => Suspendable::Family(decode_field("root.family_id", family)?),
        Root::WholeTenant(_) => Suspendable::Tenant,
    })
}

#[cfg(test)]
mod tests {
    use jeton_types::ids::{ClientId, DeviceId, FamilyId, Jti, SessionId, SubjectId};
    use jeton_types::reply::RevocationCause;

    use jeton_types::command::Except;

    use super::*;

    #[test]
    fn every_kind_of_change_in_the_revocation_feed_survives_encoding_and_decoding() {
        let subject = SubjectId::new("alice").expect("the id should be valid");
        let client = ClientId::new("web").expect("the id should be valid");
        let session = SessionId::new("sid").expect("the id should be valid");
        let family = FamilyId([7; 16]);
        let jti = Jti::new("t").expect("the id should be valid");
        let targets = [
            Suspendable::Subject(subject.clone()),
            Suspendable::Client(client.clone()),
            Suspendable::Family(family),
            Suspendable::Tenant,
        ];

        let mut changes = vec![
            Change::FamilyRevoked { family, cause: RevocationCause::Reuse },
            Change::SessionEnded { session: session.clone() },
            Change::Cutoff {
                subject: None,
                client: None,
                device: None,
                session: None,
                except: Except { families: vec![family], sessions: vec![session.clone()] },
            },
            Change::Cutoff {
                subject: Some(subject.clone()),
                client: Some(client.clone()),
                device: Some(DeviceId::new("phone").expect("the id should be valid")),
                session: Some(session),
                except: Except::default(),
            },
            Change::Reauthentication { subject },
            Change::AccessTokenRevoked { jti, client },
        ];
        for what in targets {
            changes.push(Change::Suspended { what: what.clone() });
            changes.push(Change::Resumed { what });
        }

        for until in [UnixMs(9), UnixMs(u64::MAX)] {
            let changes = changes.clone();
            let entry = FeedEntry { position: Position(5), at: UnixMs(4), until, changes };
            let cluster = ClusterId([3; 16]);
            assert_eq!(decode_event(encode_event(cluster, &entry)), Ok((cluster, entry.clone())));

            let mut with_stream_change = entry.clone();
            with_stream_change.changes.push(Change::Ended(Box::default()));
            assert_eq!(
                encode_event(cluster, &with_stream_change),
                encode_event(cluster, &entry),
                "changes that are only for streams must not be sent to watchers"
            );
        }
    }

    #[test]
    fn revocation_event_with_an_unknown_kind_of_change_fails_to_decode() {
        let cursor =
            FeedPlace { cluster: ClusterId([3; 16]), position: Position(1), at: UnixMs(1) };
        let unknown_change = v1::RevocationChange { change: None };
        let changes = vec![unknown_change];
        let pb =
            v1::RevocationEvent { at: Some(encode_cursor(&cursor)), until_unix_ms: None, changes };
        assert!(decode_event(pb).is_err());
    }
}
