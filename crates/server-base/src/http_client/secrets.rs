//! Keeps the secrets of outgoing calls out of logs. A URL may have one in its user, path or query,
//! and a server may repeat any part of a request in its error.

use axum::http::header::AUTHORIZATION;
use axum::http::{Request, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;

use super::proxies::proxy_for;

/// A word of this length in an error is treated as a part of a token.
const TOKEN_PART_BYTES: usize = 32;
/// A word of this length is hidden if a secret contains it.
const SECRET_PART_BYTES: usize = 6;

/// The scheme, host and port of an address.
pub fn origin(uri: &Uri) -> String {
    format!("{}://{}", uri.scheme_str().unwrap_or_default(), host_and_port(uri))
}

/// A URL with `…` in place of all that may be a secret.
pub fn without_secrets(url: &str) -> String {
    let is_sound = |uri: &Uri| uri.scheme().is_some() && !has_torn_password(url);
    let Some(uri) = url.parse().ok().filter(is_sound) else {
        return if url.is_empty() { "" } else { "…" }.to_owned();
    };
    let has_more = uri.path_and_query().is_some_and(|rest| rest != "/");
    format!("{}{}", origin(&uri), if has_more { "/…" } else { "" })
}

/// Whether a URL may have a password with an unencoded `/`, `?` or `#`. Its beginning would be
/// taken for the host and port.
pub(super) fn has_torn_password(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split_once(['/', '?', '#'])
        .is_some_and(|(it, rest)| it.contains(':') && rest.contains('@'))
}

pub(super) fn host_and_port(uri: &Uri) -> &str {
    uri.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default()
}

fn user_and_password(uri: &Uri) -> Option<(&str, &str)> {
    let (both, _) = uri.authority()?.as_str().rsplit_once('@')?;
    Some(both.split_once(':').unwrap_or((both, "")))
}

/// The user and password of a URL, as basic authentication sends them (RFC 7617).
pub(super) fn basic_credentials(uri: &Uri) -> Option<String> {
    let (user, password) = user_and_password(uri)?;
    Some(STANDARD.encode(Vec::from_iter(percent_decode_str(&format!("{user}:{password}")))))
}

/// The parts of a request that may be secrets, and the credentials of its proxy.
pub fn secrets_of<B>(request: &Request<B>) -> Vec<String> {
    secrets_with(request, |name| std::env::var(name).ok())
}

/// `variable` reads the environment.
fn secrets_with<B>(request: &Request<B>, variable: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let uri = request.uri();
    let proxy = proxy_for(uri, variable).ok().flatten();
    let headers = request.headers().iter();
    let headers = headers.filter(|(name, value)| *name == AUTHORIZATION || value.is_sensitive());
    let values =
        headers.map(|(_, value)| value).chain(proxy.as_ref().and_then(|it| it.basic_auth()));
    let credentials = values.filter_map(|value| value.to_str().ok()?.rsplit(' ').next());
    let credentials: Vec<&str> = credentials.collect();
    let decoded = credentials.iter().filter_map(|it| {
        let basic = String::from_utf8(STANDARD.decode(it).ok()?).ok()?;
        Some(basic.split_once(':')?.1.to_owned())
    });
    let password = user_and_password(uri).map(|(user, it)| if it.is_empty() { user } else { it });
    let rest = [Some(uri.path()).filter(|path| *path != "/"), uri.query(), password];
    let sent = credentials.iter().copied().chain(rest.into_iter().flatten());
    let forms = sent.flat_map(|it| [it.into(), percent_decode_str(it).decode_utf8_lossy().into()]);
    forms
        .chain(decoded)
        .chain(basic_credentials(uri))
        .filter(|secret: &String| !secret.is_empty())
        .collect()
}

/// A server's error without the tokens and `secrets` that it repeats. Their parts are hidden, too:
/// an error may be cut off anywhere.
pub fn without_tokens(text: &str, secrets: &[String]) -> String {
    let text = secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "…"));
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_');
    // An escape such as `%20` or `\u003d` joins the word behind it.
    let pieces = secrets.iter().flat_map(|secret| secret.split(is_separator));
    let pieces: Vec<_> = pieces.filter(|piece| piece.len() >= SECRET_PART_BYTES).collect();
    let mut shown = String::new();
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        // A JSON object in base64 begins with `eyJ`.
        let is_hidden = word.len() >= TOKEN_PART_BYTES
            || word.contains("eyJ")
            || pieces.iter().any(|piece| word.contains(piece))
            || (word.len() >= SECRET_PART_BYTES && secrets.iter().any(|it| it.contains(word)));
        shown.push_str(if is_hidden { "…" } else { word });
        shown.push_str(&part[word.len()..]);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_url_but_its_origin_is_shown() {
        let url = "https://me:p%40ss@rp.example:8443/hook/T0KEN99?key=abc123";
        assert_eq!(without_secrets(url), "https://rp.example:8443/…");
        assert_eq!(without_secrets("me:pass@rp.example"), "…");
        let secrets = secrets_of(&Request::post(url).body(()).unwrap());
        let echo = "no /hook/T0KEN99?key=abc123 for Basic bWU6cEBzcw== (p@ss), bad key abc123";
        assert_eq!(without_tokens(echo, &secrets), "no …?… for Basic … (…), bad key …");
        assert_eq!(without_secrets("https://me:pa/ss@rp.example"), "…");
        let request = Request::post("/").header(AUTHORIZATION, "Basic bWU6cEBzcw==").body(());
        assert_eq!(without_tokens("bad me:p@ss", &secrets_of(&request.unwrap())), "bad me:…");
    }

    #[test]
    fn a_secret_is_hidden_between_escapes() {
        let secrets = ["t=query69".to_owned(), "head69/middle+tail69==".to_owned()];
        let echo = r"%3Ft%3Dquery69 ?t\u003dquery69 Bearer%20head69%2Fmiddle%2Btail69%3D%3D";
        assert_eq!(without_tokens(echo, &secrets), r"%3Ft%… ?t\… Bearer%…%…%…%3D%3D");
    }

    #[test]
    fn the_credentials_of_a_proxy_are_hidden() {
        let request = Request::post("http://rp.example").body(()).unwrap();
        let proxy =
            |name: &str| (name == "HTTP_PROXY").then(|| "http://me:p%40ss@proxy".to_owned());
        let shown = without_tokens("Basic bWU6cEBzcw== is me:p@ss", &secrets_with(&request, proxy));
        assert_eq!(shown, "Basic … is me:…");
    }
}
