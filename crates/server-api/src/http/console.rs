//! `GET /console`: pages for people who operate the cluster or help its users. They call this
//! node's JSON API with the caller's key, so they can do nothing that the caller couldn't do
//! otherwise.
//!
//! The files are in `crates/server-api/console`. They load nothing from other hosts.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::IntoResponse as _;
use axum::routing::get;

/// Browsers run and load only what comes from this node, and show it in no other page.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

macro_rules! files {
    ($($path:literal = $kind:literal $file:literal),* $(,)?) => {
        [$(($path, $kind, include_str!(concat!("../../console/", $file)))),*]
    };
}

const FILES: [(&str, &str, &str); 11] = files! {
    "/console" = "text/html" "index.html",
    "/console/icon.svg" = "image/svg+xml" "icon.svg",
    "/console/style.css" = "text/css" "style.css",
    "/console/main.js" = "text/javascript" "main.js",
    "/console/api.js" = "text/javascript" "api.js",
    "/console/dom.js" = "text/javascript" "dom.js",
    "/console/overview.js" = "text/javascript" "overview.js",
    "/console/people.js" = "text/javascript" "people.js",
    "/console/revoke.js" = "text/javascript" "revoke.js",
    "/console/alarms.js" = "text/javascript" "alarms.js",
    "/console/settings.js" = "text/javascript" "settings.js",
};

/// The routes of the console.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.into_iter().fold(Router::new(), |router, (path, kind, text)| {
        let headers = [
            (CONTENT_TYPE, kind),
            (CONTENT_SECURITY_POLICY, POLICY),
            (CACHE_CONTROL, "no-cache"),
            // With `no-referrer`, some browsers would call this node with `Origin: null`.
            (REFERRER_POLICY, "same-origin"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        router.route(path, get(async move || (headers, text).into_response()))
    })
}
