//! Keeps secrets out of `Debug`.

/// Implements `Debug` for a type that holds secrets. `Type: a, b` prints only the fields `a` and
/// `b`, and `Type: nothing` prints only the type's name.
macro_rules! redacted_debug {
    ($type:ident: nothing) => {
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(concat!(stringify!($type), "(…)"))
            }
        }
    };
    ($type:ident: $($field:ident),+) => {
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let mut output = f.debug_struct(stringify!($type));
                output$(.field(stringify!($field), &self.$field))+.finish_non_exhaustive()
            }
        }
    };
}
pub(crate) use redacted_debug;
