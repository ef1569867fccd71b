//! Applies optional flags to the builders of the client.

/// Calls each listed method on the builder `$new`, unless the method's value is `None`.
#[macro_export]
macro_rules! with {
    ($new:expr, $($method:ident = $value:expr),* $(,)?) => {{
        let mut new = $new;
        $(if let Some(value) = $value { new = new.$method(value); })*
        new
    }};
}
