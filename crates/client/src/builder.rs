//! Field validation and setter macros for the request builders.

use std::time::Duration;

use jeton_types::ids::DurationMs;
use jeton_wire::Violation;

use crate::error::Error;
use crate::id::IntoId;

/// Collects a builder's validation errors. Setters can't fail, so the errors are reported when the
/// builder is used in a call.
#[derive(Debug, Clone, Default)]
pub(crate) struct Validator(pub(crate) Vec<Violation>);

impl Validator {
    /// Returns the validated id. If the id is invalid, records a violation and returns `None`.
    pub(crate) fn id<T>(&mut self, field: &str, id: impl IntoId<T>) -> Option<T> {
        id.into_id().map_err(|error| self.0.push(Violation::new(field, error.to_string()))).ok()
    }

    /// Returns the id, or a placeholder if it is invalid. A placeholder is never sent, because
    /// [`Self::finish`] fails.
    pub(crate) fn validate_required_id<T>(&mut self, field: &str, id: impl IntoId<T>) -> T
    where
        &'static str: IntoId<T>,
    {
        self.id(field, id).unwrap_or_else(|| "invalid".into_id().expect("a valid placeholder"))
    }

    /// Returns the collected violations as an error, if there are any.
    pub(crate) fn finish(&self) -> Result<(), Error> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(Error::InvalidArgument { violations: self.0.clone() })
        }
    }
}

pub(crate) fn millis(duration: Duration) -> DurationMs {
    DurationMs(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Defines chainable builder methods. Each method is written as `signature => expression;`, where
/// the expression modifies the builder.
macro_rules! setters {
    ($self:ident: $builder:ty {
        $($(#[$doc:meta])* pub fn $name:ident($($given:ident: $type:ty),*) => $change:expr;)*
    }) => {
        impl $builder {
            $(
                $(#[$doc])*
                #[must_use]
                pub fn $name(mut $self $(, $given: $type)*) -> Self {
                    $change;
                    $self
                }
            )*
        }
    };
}

/// Defines the `request_id` setter, which stores the id in the builder's `request` field.
macro_rules! request_id_setter {
    ($builder:ty, $what:literal) => {
        $crate::builder::setters!(self: $builder {
            #[doc = concat!("Sets the request id of this ", $what, ".")]
            ///
            /// By default the client generates an id, and reuses it for retries.
            pub fn request_id(id: jeton_types::ids::RequestId) => self.request = Some(id);
        });
    };
}

/// Defines the setters for the proof-of-possession keys in the builder's `binding`.
macro_rules! binding_setters {
    ($builder:ty) => {
        $crate::builder::setters!(self: $builder {
            /// Sets the JWK thumbprint of the client's DPoP key, in base64url (RFC 9449 §6.1).
            pub fn jkt(thumbprint: &str) => self.binding.jkt = Some(thumbprint.into());

            /// Sets the thumbprint of the client's certificate, in base64url (RFC 8705 §3.1).
            pub fn x5t_s256(thumbprint: &str) => self.binding.x5t_s256 = Some(thumbprint.into());
        });
    };
}

/// Defines the `attribute` and `payload` setters for a builder that creates an object, and keeps
/// its command in a field named `create`.
macro_rules! create_data_setters {
    ($builder:ty) => {
        $crate::builder::setters!(self: $builder {
            /// Adds an attribute of your own: at most 16, with names of up to 64 and values of up
            /// to 256 bytes.
            pub fn attribute(name: &str, value: &str) =>
                self.create.attributes.push((name.into(), value.into()));

            /// Sets a payload of your own, at most 64 KiB. The store doesn't interpret it.
            pub fn payload(payload: impl Into<bytes::Bytes>) =>
                self.create.payload = payload.into();
        });
    };
}

/// Defines the `attributes` and `payload` setters for a builder that updates an existing object.
macro_rules! update_data_setters {
    ($builder:ty) => {
        impl $builder {
            /// Replaces all attributes.
            #[must_use]
            pub fn attributes<'a>(
                mut self,
                attributes: impl IntoIterator<Item = (&'a str, &'a str)>,
            ) -> Self {
                let pairs = attributes.into_iter().map(|(name, value)| (name.into(), value.into()));
                self.attributes = Some(pairs.collect());
                self
            }
        }

        $crate::builder::setters!(self: $builder {
            /// Replaces the payload; at most 64 KiB.
            pub fn payload(payload: impl Into<bytes::Bytes>) =>
                self.payload = Some(payload.into());
        });
    };
}

pub(crate) use {
    binding_setters, create_data_setters, request_id_setter, setters, update_data_setters,
};
