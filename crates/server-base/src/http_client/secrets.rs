//! Keeps the secrets of outgoing requests out of logs. A URL may contain a secret in its user
//! information, path or query, and a server may quote any part of a request in its error response.

use axum::http::header::AUTHORIZATION;
use axum::http::{Request, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;

use super::proxies::proxy_for;

/// A word of at least this length in an error text is assumed to be part of a token, and is
/// redacted.
const TOKEN_PART_BYTES: usize = 32;
/// The minimum length at which a word in an error text is redacted for being a substring of a known
/// secret.
const SECRET_PART_BYTES: usize = 6;
/// If an error text and a secret share a substring of this length, the whole error text is
/// withheld. Both are passed through [`normalize`] before the comparison.
const NORMALIZED_MATCH_BYTES: usize = 12;
/// The longest HTML escape that [`normalize`] recognizes, including its `&` and `;`.
const HTML_ESCAPE_BYTES_MAX: usize = 8;

/// Returns the scheme, host and port of a URI.
pub fn origin(uri: &Uri) -> String {
    format!("{}://{}", uri.scheme_str().unwrap_or_default(), host_and_port(uri))
}

/// Returns the URL's origin, with `…` for a path or query, which may contain secrets.
pub fn redact_url(url: &str) -> String {
    let is_well_formed = |uri: &Uri| uri.scheme().is_some() && !has_unescaped_password(url);
    let Some(uri) = url.parse().ok().filter(is_well_formed) else {
        return if url.is_empty() { "" } else { "…" }.to_owned();
    };

    let has_path_or_query = uri.path_and_query().is_some_and(|rest| rest != "/");
    format!("{}{}", origin(&uri), if has_path_or_query { "/…" } else { "" })
}

/// Returns whether a URL may contain a password with an unencoded `/`, `?` or `#`. A URL parser
/// would mistake the user name and the start of such a password for the host and port.
pub(super) fn has_unescaped_password(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split_once(['/', '?', '#'])
        .is_some_and(|(authority, rest)| authority.contains(':') && rest.contains('@'))
}

pub(super) fn host_and_port(uri: &Uri) -> &str {
    uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or_default()
}

fn user_and_password(uri: &Uri) -> Option<(&str, &str)> {
    let (userinfo, _) = uri.authority()?.as_str().rsplit_once('@')?;
    Some(userinfo.split_once(':').unwrap_or((userinfo, "")))
}

/// Encodes a URL's user and password for basic authentication (RFC 7617).
pub(super) fn basic_credentials(uri: &Uri) -> Option<String> {
    let (user, password) = user_and_password(uri)?;
    Some(STANDARD.encode(Vec::from_iter(percent_decode_str(&format!("{user}:{password}")))))
}

/// Returns the parts of a request that may be secrets, and the credentials of its proxy.
pub fn collect_secrets<B>(request: &Request<B>) -> Vec<String> {
    collect_secrets_with_env(request, |name| std::env::var(name).ok())
}

/// Collects a request's secrets, looking up the proxy variables with `env_var`.
fn collect_secrets_with_env<B>(
    request: &Request<B>,
    env_var: impl Fn(&str) -> Option<String>,
) -> Vec<String> {
    let uri = request.uri();
    let proxy = proxy_for(uri, env_var).ok().flatten();

    // Take the credentials from sensitive headers, without a scheme such as `Bearer`.
    let mut sensitive_values = Vec::new();
    for (name, value) in request.headers() {
        if name == AUTHORIZATION || value.is_sensitive() {
            sensitive_values.push(value);
        }
    }
    if let Some(proxy) = &proxy {
        sensitive_values.extend(proxy.basic_auth());
    }
    let credentials: Vec<&str> = sensitive_values
        .into_iter()
        .filter_map(|value| value.to_str().ok()?.rsplit(' ').next())
        .collect();

    // A server may decode basic credentials, and quote the password.
    let basic_passwords = credentials.iter().copied().filter_map(decode_basic_password);

    // In a URL without a password, the user name may be the secret.
    let password =
        user_and_password(uri).map(|(user, secret)| if secret.is_empty() { user } else { secret });
    let url_parts = [Some(uri.path()).filter(|path| *path != "/"), uri.query(), password];

    let mut secrets: Vec<String> = Vec::new();
    for secret in credentials.iter().copied().chain(url_parts.into_iter().flatten()) {
        secrets.push(secret.to_owned());
        secrets.push(percent_decode_str(secret).decode_utf8_lossy().into_owned());
    }
    secrets.extend(basic_passwords);
    secrets.extend(basic_credentials(uri));
    secrets.retain(|secret| !secret.is_empty());
    secrets
}

/// Returns the password in base64-encoded `user:password` credentials.
fn decode_basic_password(credentials: &str) -> Option<String> {
    let bytes = STANDARD.decode(credentials).ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let (_user, password) = text.split_once(':')?;
    Some(password.to_owned())
}

/// Redacts tokens and `secrets` from a server's error text. Fragments are redacted, too, because
/// the text may be truncated anywhere.
pub fn redact_text(text: &str, secrets: &[String]) -> String {
    let text = secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "…"));

    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_');
    let mut redacted = String::new();
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        // A base64-encoded JSON object, such as a part of a JWT, begins with `eyJ`.
        let looks_like_token = word.len() >= TOKEN_PART_BYTES || word.contains("eyJ");
        let is_part_of_secret =
            word.len() >= SECRET_PART_BYTES && secrets.iter().any(|secret| secret.contains(word));
        redacted.push_str(if looks_like_token || is_part_of_secret { "…" } else { word });
        redacted.push_str(&part[word.len()..]);
    }

    // If a secret still occurs in the text, escaped or with different capitalization, withhold the
    // whole text.
    let normalized_text = normalize(&redacted);
    if secrets.iter().any(|secret| contains_part_of(&normalized_text, secret)) {
        "(the text repeats a secret)".to_owned()
    } else {
        redacted
    }
}

/// Returns whether a normalized text contains a recognizable part of `secret`.
fn contains_part_of(normalized_text: &str, secret: &str) -> bool {
    let secret = normalize(secret);
    // A secret shorter than `SECRET_PART_BYTES` yields no windows, and so never matches.
    let part_len = secret.len().clamp(SECRET_PART_BYTES, NORMALIZED_MATCH_BYTES);
    let text = normalized_text.as_bytes();
    secret
        .as_bytes()
        .windows(part_len)
        .any(|part| text.windows(part_len).any(|window| window == part))
}

/// Reduces a text to its lowercase letters and digits, dropping URL, JSON and HTML escapes.
fn normalize(text: &str) -> String {
    let mut normalized = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let is_hex = |range| {
            rest.get(range)
                .is_some_and(|hex: &str| hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
        };
        // Skip an escape such as `%2F`, `\u002F` or `&amp;` as a whole.
        let consumed_bytes = match first {
            '%' if is_hex(1..3) => 3,
            '\\' if rest[1..].starts_with('u') && is_hex(2..6) => 6,
            '&' => {
                rest.bytes().take(HTML_ESCAPE_BYTES_MAX).position(|byte| byte == b';').unwrap_or(1)
            }
            _ => first.len_utf8(),
        };

        if first.is_ascii_alphanumeric() {
            normalized.push(first.to_ascii_lowercase());
        }
        rest = &rest[consumed_bytes..];
    }
    normalized
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_redacted_except_for_its_origin() {
        let url = "https://me:p%40ss@rp.example:8443/hook/T0KEN99?key=abc123";
        assert_eq!(redact_url(url), "https://rp.example:8443/…");
        assert_eq!(redact_url("me:pass@rp.example"), "…");

        let secrets = collect_secrets(&Request::post(url).body(()).unwrap());
        let error_text =
            "no /hook/T0KEN99?key=abc123 for Basic bWU6cEBzcw== (p@ss), bad key abc123";
        assert_eq!(redact_text(error_text, &secrets), "no …?… for Basic … (…), bad key …");

        assert_eq!(redact_url("https://me:pa/ss@rp.example"), "…");
        let request = Request::post("/").header(AUTHORIZATION, "Basic bWU6cEBzcw==").body(());
        assert_eq!(redact_text("bad me:p@ss", &collect_secrets(&request.unwrap())), "bad me:…");
    }

    #[test]
    fn error_text_is_withheld_if_it_contains_an_escaped_secret() {
        let secrets = ["t=Query69", "Ab3/xY9+Qw2/Lm8+Tt5=", "Gh5&pL2!wé8", "Signature=0123abcd"];
        let secrets = secrets.map(str::to_owned);
        for error_text in [
            "%3Ft%3DQuery69",
            r"?t\u003dQuery69",
            "bad t=query69",
            "Bearer%20Ab3%2FxY9%2BQw2%2FLm8%2",
            r"Ab3\/xY9\u002BQw2\/Lm8\u002BTt5=",
            "Gh5&amp;pL2&#33;w&#xe9;8",
        ] {
            assert_eq!(
                redact_text(error_text, &secrets),
                "(the text repeats a secret)",
                "{error_text}"
            );
        }

        let text_without_secrets = r"SignatureDoesNotMatch: 100%é \ué &é";
        assert_eq!(redact_text(text_without_secrets, &secrets), text_without_secrets);
    }

    #[test]
    fn proxy_credentials_are_redacted() {
        let request = Request::post("http://rp.example").body(()).unwrap();
        let proxy =
            |name: &str| (name == "HTTP_PROXY").then(|| "http://me:p%40ss@proxy".to_owned());
        let redacted = redact_text(
            "Basic bWU6cEBzcw== is me:p@ss",
            &collect_secrets_with_env(&request, proxy),
        );
        assert_eq!(redacted, "Basic … is me:…");
    }
}
