//! A macro that passes the values of optional flags to the client library's request builders.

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
