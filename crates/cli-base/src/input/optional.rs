//! Applies optional flags to the builders of the client.

/// Applies optional values to the builder `$new`. For each `method = option`, calls
/// `.method(value)` if the option is `Some(value)`.
#[macro_export]
macro_rules! with {
    ($new:expr, $($method:ident = $value:expr),* $(,)?) => {{
        let mut new = $new;
        $(if let Some(value) = $value { new = new.$method(value); })*
        new
    }};
}
