//! A macro that passes the values of optional flags to the client library's request builders.

/// Applies optional values to the builder `$builder`. For each `method = option`, calls
/// `.method(value)` if the option is `Some(value)`.
///
/// For example, `with!(request, limit = Some(10), page = None)` returns `request.limit(10)`.
#[macro_export]
macro_rules! with {
    ($builder:expr, $($method:ident = $value:expr),* $(,)?) => {{
        let mut builder = $builder;
        $(if let Some(value) = $value { builder = builder.$method(value); })*
        builder
    }};
}
