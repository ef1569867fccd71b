//! `GET /console`: the web console for operators and support staff. It calls this node's JSON API
//! with the caller's key, so it grants no additional permissions.
//!
//! The files are in `crates/server-api/console`. They load nothing from other hosts.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::IntoResponse as _;
use axum::routing::get;

/// The Content Security Policy: allows only same-origin resources, and forbids framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

/// Embeds the console's files in the program. Each entry is `"content type": "file" "file" …;`.
macro_rules! files {
    ($($content_type:literal: $($file:literal)*;)*) => {
        &[$($(($file, $content_type, include_str!(concat!("../../console/", $file))),)*)*]
    };
}

/// The name, content type and content of each file of the console.
const FILES: &[(&str, &str, &str)] = files! {
    "text/html": "index.html";
    "image/svg+xml": "icon.svg";
    "text/css": "style.css" "figures.css";
    "text/javascript": "api.js" "cells.js" "chart.js" "dom.js" "events.js" "logout.js"
        "main.js" "overview.js" "people.js" "person.js" "revoke.js" "settings.js"
        "security.js" "table.js" "text.js" "topology.js";
};

/// Returns a router that serves the console's embedded files.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let mut router = Router::new();
    for &(file, content_type, text) in FILES {
        let path = format!("/console/{file}");
        let headers = [
            (CONTENT_TYPE, content_type),
            (CONTENT_SECURITY_POLICY, POLICY),
            (CACHE_CONTROL, "no-cache"),
            // With `no-referrer`, some browsers would call this node with `Origin: null`.
            (REFERRER_POLICY, "same-origin"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        let handler = get(async move || (headers, text).into_response());
        // `index.html` is served as `/console`.
        router = router.route(path.trim_end_matches("/index.html"), handler);
    }
    router
}
