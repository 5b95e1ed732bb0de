//! Serves the files of the web console, which are in `server/console/app`. They hold no data: the
//! console calls the JSON APIs with its user's permissions.

use axum::{
    Router,
    http::header,
    response::{IntoResponse as _, Redirect, Response},
    routing::get,
};

/// Only the console's own files and server, no framing, and no markup from strings except through
/// the template library.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types lit-html";

/// Each file's path under `/ui/`, and its text.
const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

pub(super) fn routes() -> Router {
    // Relative, so that it works behind a proxy that adds a path prefix.
    let redirect = get(async || Redirect::temporary("ui/"));
    let router = Router::new()
        .route("/", redirect.clone())
        .route("/ui", redirect);
    FILES.iter().fold(router, |router, &(path, text)| {
        let url = format!("/ui/{}", path.trim_end_matches("index.html"));
        router.route(&url, get(async move || file(path, text)))
    })
}

fn file(path: &str, text: &'static str) -> Response {
    let kind = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // After an upgrade, old files must not be mixed with new ones.
        (header::CACHE_CONTROL, "no-cache"),
        (
            header::HeaderName::from_static("cross-origin-opener-policy"),
            "same-origin",
        ),
    ];
    (headers, text).into_response()
}
