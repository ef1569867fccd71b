//! Converts core values to protobuf fields and back.
//!
//! One [`ProtoConvert`] implementation covers both directions. This file has the implementations
//! for numbers, ids, text and lists, which the modules of all operations use. `None` is encoded as
//! an empty field.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jeton_types::command::{Binding, Grace, LeaseName, Origin, Precondition};
use jeton_types::ids::{
    CallerMs, ClientId, DeviceId, DurationMs, FamilyId, Fence, Generation, GrantId, HolderId,
    IssuerId, Jti, KeyDigest, LockName, Mac, Position, RecordKind, RequestId, SecretDigest,
    SessionId, StreamId, SubjectId, TenantId, UnixMs,
};
use jeton_types::ip::{IpRange, IpRangeError};

use crate::check::{self, Violation};
use crate::pb::v1;

/// Converts a core value to and from its protobuf representation `P`.
pub(crate) trait ProtoConvert<P>: Sized {
    fn to_wire(&self) -> P;

    /// Decodes a value from its protobuf representation.
    ///
    /// # Errors
    /// Returns a [`Violation`] if `pb` is invalid. The violation's field path is relative to `pb`,
    /// and not to the whole request.
    fn from_wire(pb: P) -> Result<Self, Violation>;
}

/// Prepends `field` to the field path in `violation`, unless `field` is empty.
///
/// If the path begins with `/`, this function only removes the slash. The members of a protobuf
/// `oneof` use such paths, so that the name of the `oneof` doesn't appear in their error messages.
///
/// With the field `a`, the path `b` becomes `a.b`, `[0]` becomes `a[0]`, and `/b` becomes `b`.
pub(crate) fn prefix_path(field: &str, violation: Violation) -> Violation {
    let path = match violation.field.as_bytes().first() {
        _ if field.is_empty() => return violation,
        None => field.to_owned(),
        Some(b'[') => format!("{field}{}", violation.field),
        Some(b'/') => violation.field[1..].to_owned(),
        Some(_) => format!("{field}.{}", violation.field),
    };
    Violation { field: path, ..violation }
}

/// Decodes a protobuf value. `field` is its name, which is added to the path of any violation.
pub(crate) fn decode_field<P, T: ProtoConvert<P>>(field: &str, pb: P) -> Result<T, Violation> {
    T::from_wire(pb).map_err(|violation| prefix_path(field, violation))
}

/// Creates a violation with an empty path. [`decode_field`] adds the field's name.
fn invalid(problem: impl ToString) -> Violation {
    Violation::new("", problem.to_string())
}

/// Decodes each value of a list, in order.
pub(crate) fn decode_list<P, T: ProtoConvert<P>>(values: Vec<P>) -> Result<Vec<T>, Violation> {
    let decode_item = |(index, item)| {
        T::from_wire(item).map_err(|violation| prefix_path(&format!("[{index}]"), violation))
    };
    values.into_iter().enumerate().map(decode_item).collect()
}

/// Converts an `Option` to an optional protobuf field.
impl<P, T: ProtoConvert<P>> ProtoConvert<Option<P>> for Option<T> {
    fn to_wire(&self) -> Option<P> {
        self.as_ref().map(ProtoConvert::to_wire)
    }

    fn from_wire(pb: Option<P>) -> Result<Self, Violation> {
        pb.map(ProtoConvert::from_wire).transpose()
    }
}

impl<P, T: ProtoConvert<P>> ProtoConvert<P> for Box<T> {
    fn to_wire(&self) -> P {
        (**self).to_wire()
    }

    fn from_wire(pb: P) -> Result<Self, Violation> {
        T::from_wire(pb).map(Self::new)
    }
}

macro_rules! impl_passthrough {
    ($($type:ty),*) => {$(
        impl ProtoConvert<$type> for $type {
            fn to_wire(&self) -> $type {
                self.clone()
            }

            fn from_wire(pb: $type) -> Result<Self, Violation> {
                Ok(pb)
            }
        }
    )*};
}
impl_passthrough!(bool, u32, u64, Bytes);

macro_rules! impl_numbers {
    ($($type:ident),*) => {$(
        impl ProtoConvert<u64> for $type {
            fn to_wire(&self) -> u64 {
                self.0
            }

            fn from_wire(pb: u64) -> Result<Self, Violation> {
                Ok(Self(pb))
            }
        }
    )*};
}
impl_numbers!(CallerMs, DurationMs, Fence, Generation, Position, UnixMs);

/// Implements [`ProtoConvert`] for `Option<T>`, so that `None` is encoded as an empty protobuf
/// string or empty bytes.
macro_rules! impl_empty_as_none {
    ($($type:ty = $pb:ty),* $(,)?) => {$(
        impl ProtoConvert<$pb> for Option<$type> {
            fn to_wire(&self) -> $pb {
                self.as_ref().map(ProtoConvert::to_wire).unwrap_or_default()
            }

            fn from_wire(pb: $pb) -> Result<Self, Violation> {
                if pb.is_empty() { Ok(None) } else { ProtoConvert::from_wire(pb).map(Some) }
            }
        }
    )*};
}

macro_rules! impl_text_ids {
    ($($type:ident),*) => {$(
        impl ProtoConvert<String> for $type {
            fn to_wire(&self) -> String {
                self.as_str().to_owned()
            }

            fn from_wire(pb: String) -> Result<Self, Violation> {
                Self::new(&pb).map_err(|error| check::id_violation("", &error))
            }
        }
        impl_empty_as_none!($type = String);
    )*};
}
impl_text_ids!(
    ClientId, DeviceId, GrantId, HolderId, IssuerId, Jti, LockName, RecordKind, SessionId,
    StreamId, SubjectId, TenantId
);

macro_rules! impl_byte_ids {
    ($($type:ident),*) => {$(
        impl ProtoConvert<Bytes> for $type {
            fn to_wire(&self) -> Bytes {
                // prost clones the bytes to encode them, for which a copy would allocate again.
                Bytes::from_owner(self.0)
            }

            fn from_wire(pb: Bytes) -> Result<Self, Violation> {
                let bytes = <[u8; 16]>::try_from(&*pb).map_err(|_| {
                    invalid(format!("has {} bytes: it must have exactly 16", pb.len()))
                });
                bytes.map(Self)
            }
        }
        impl_empty_as_none!($type = Bytes);
    )*};
}
impl_byte_ids!(FamilyId, KeyDigest, Mac, RequestId, SecretDigest);

impl ProtoConvert<String> for IpRange {
    fn to_wire(&self) -> String {
        self.to_string()
    }

    fn from_wire(pb: String) -> Result<Self, Violation> {
        pb.parse().map_err(|error: IpRangeError| invalid(error))
    }
}
impl_empty_as_none!(IpRange = String);

/// Returns a client's error message for an unknown enum value.
pub(crate) fn unknown_enum_value(number: i32) -> String {
    format!("{number} is unknown to this client")
}

impl ProtoConvert<String> for Arc<str> {
    fn to_wire(&self) -> String {
        self.to_string()
    }

    fn from_wire(pb: String) -> Result<Self, Violation> {
        Ok(pb.into())
    }
}

impl ProtoConvert<String> for Option<Arc<str>> {
    fn to_wire(&self) -> String {
        self.as_deref().unwrap_or_default().to_owned()
    }

    fn from_wire(pb: String) -> Result<Self, Violation> {
        check::text_opt("", &pb)
    }
}

impl ProtoConvert<BTreeMap<String, String>> for check::Attributes {
    fn to_wire(&self) -> BTreeMap<String, String> {
        self.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    fn from_wire(pb: BTreeMap<String, String>) -> Result<Self, Violation> {
        check::attributes("", pb)
    }
}

/// Decodes an optional text field of a response, and returns `None` if it is empty. Unlike text in
/// a request, the text is not validated.
pub(crate) fn stored_text(text: String) -> Option<Arc<str>> {
    (!text.is_empty()).then(|| text.into())
}

/// Decodes the attributes in a response. Unlike attributes in a request, they are not validated.
pub(crate) fn stored_attributes(values: BTreeMap<String, String>) -> check::Attributes {
    values.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
}

impl ProtoConvert<v1::Attributes> for check::Attributes {
    fn to_wire(&self) -> v1::Attributes {
        v1::Attributes { values: self.to_wire() }
    }

    fn from_wire(pb: v1::Attributes) -> Result<Self, Violation> {
        decode_field("values", pb.values)
    }
}

impl ProtoConvert<Option<v1::Binding>> for Binding {
    fn to_wire(&self) -> Option<v1::Binding> {
        let wire_binding =
            v1::Binding { jkt: self.jkt.to_wire(), x5t_s256: self.x5t_s256.to_wire() };
        (*self != Self::default()).then_some(wire_binding)
    }

    fn from_wire(pb: Option<v1::Binding>) -> Result<Self, Violation> {
        let Some(binding) = pb else { return Ok(Self::default()) };
        Ok(Self {
            jkt: check::thumbprint("jkt", &binding.jkt)?,
            x5t_s256: check::thumbprint("x5t_s256", &binding.x5t_s256)?,
        })
    }
}

/// Converts the device and IP address of a request.
impl ProtoConvert<v1::Origin> for Origin {
    fn to_wire(&self) -> v1::Origin {
        v1::Origin { device: self.device.to_wire(), ip: self.ip.to_wire() }
    }

    fn from_wire(pb: v1::Origin) -> Result<Self, Violation> {
        Ok(Self { device: decode_field("device", pb.device)?, ip: decode_field("ip", pb.ip)? })
    }
}

/// Leaves the field unset if both the device and the IP address are unknown.
impl ProtoConvert<Option<v1::Origin>> for Origin {
    fn to_wire(&self) -> Option<v1::Origin> {
        (*self != Self::default()).then(|| self.to_wire())
    }

    fn from_wire(pb: Option<v1::Origin>) -> Result<Self, Violation> {
        pb.map_or_else(|| Ok(Self::default()), Self::from_wire)
    }
}

/// Converts a grace period to the two protobuf fields `grace_ms` and `grace_until_used`.
impl ProtoConvert<(Option<u64>, bool)> for Option<Grace> {
    fn to_wire(&self) -> (Option<u64>, bool) {
        (self.map(|grace| grace.time().0), self.is_some_and(Grace::is_until_used))
    }

    fn from_wire(fields: (Option<u64>, bool)) -> Result<Self, Violation> {
        let (time, until_used) = fields;
        Ok(Grace::from_fields(time.map(DurationMs), until_used))
    }
}

/// Implements [`ProtoConvert`] for `Vec`s. If the order of a list's elements has no meaning, add
/// `sorted by`, so that decoding sorts the list.
macro_rules! impl_lists {
    ($($type:ty = $pb:ty $(, sorted by $key:expr)?;)*) => {$(
        impl ProtoConvert<Vec<$pb>> for Vec<$type> {
            fn to_wire(&self) -> Vec<$pb> {
                self.iter().map(ProtoConvert::to_wire).collect()
            }

            fn from_wire(pb: Vec<$pb>) -> Result<Self, Violation> {
                #[allow(unused_mut, reason = "only some lists are sorted")]
                let mut items: Self = decode_list(pb)?;
                $(items.sort_by_key($key);)?
                Ok(items)
            }
        }
    )*};
}
impl_lists! {
    KeyDigest = Bytes, sorted by |key| *key;
    LeaseName = v1::LeaseName;
    Precondition = v1::Precondition, sorted by |precondition| precondition.name.clone();
}

impl ProtoConvert<v1::Precondition> for Precondition {
    fn to_wire(&self) -> v1::Precondition {
        v1::Precondition { name: self.name.to_string(), digest: self.digest.to_wire() }
    }

    fn from_wire(pb: v1::Precondition) -> Result<Self, Violation> {
        let name = check::text_opt("name", &pb.name)?;
        let name = name.ok_or_else(|| invalid("has no name: give it one"))?;
        Ok(Self { name, digest: decode_field("digest", pb.digest)? })
    }
}
