//! Configures the trace collector from the node's settings and OpenTelemetry's standard environment
//! variables. Error messages never quote a value, because URLs and headers may contain API keys.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

const DEFAULT_TIMEOUT_MS: u64 = 10_000;
const DEFAULT_EXPORT_INTERVAL_MS: u64 = 1_000;
const INVALID_URL_MESSAGE: &str =
    "is not the address of a collector: write http://collector:4318/v1/traces";
/// Environment variables and values that disable tracing.
const DISABLING_VARIABLES: [(&str, &str); 3] = [
    ("OTEL_SDK_DISABLED", "true"),
    ("OTEL_TRACES_EXPORTER", "none"),
    ("OTEL_TRACES_SAMPLER", "always_off"),
];

/// An environment variable's name and value.
type Variable = (String, String);

/// The endpoint and export settings of the OTLP collector.
pub struct Collector {
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
    /// The file with the CA certificates that verify the collector.
    pub(super) authorities: PathBuf,
    pub(super) timeout: Duration,
    /// How often spans are sent.
    pub(super) export_interval: Duration,
    /// OpenTelemetry resource attributes, such as `service.name`. They override the attributes that
    /// the node sets by default.
    pub(super) resource: BTreeMap<String, String>,
}

/// Returns an error message if the collector's URL is invalid.
pub fn url_error(url: &str) -> Option<String> {
    (!url.is_empty() && parse_http_url(url).is_none()).then(|| INVALID_URL_MESSAGE.to_owned())
}

fn parse_http_url(url: &str) -> Option<Uri> {
    url.parse().ok().filter(|uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https")))
}

impl Collector {
    /// Configures the collector at `url`, or else from the environment. Returns `None` if tracing
    /// is off.
    ///
    /// # Errors
    /// Fails with the name of an invalid variable.
    pub fn from_settings(
        url: &str,
        authorities: &Path,
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let read_variable = |name: &str| {
            let value = environment(name)?.trim().to_owned();
            (!value.is_empty()).then(|| (name.to_owned(), value))
        };
        // `OTEL_EXPORTER_OTLP_TRACES_<name>` takes precedence over `OTEL_EXPORTER_OTLP_<name>`.
        let otlp_option = |name: &str| {
            read_variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
                .or_else(|| read_variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
        };

        let disables_tracing = |(name, disabling_value)| {
            read_variable(name)
                .is_some_and(|(_, value)| value.eq_ignore_ascii_case(disabling_value))
        };
        if DISABLING_VARIABLES.into_iter().any(disables_tracing) {
            return Ok(None);
        }

        let uri = match (parse_http_url(url), otlp_option("ENDPOINT")) {
            (Some(uri), _) => uri,
            (None, Some(endpoint)) => parse_endpoint(endpoint, otlp_option("PROTOCOL"))?,
            (None, None) => return Ok(None),
        };

        let certificate = otlp_option("CERTIFICATE");
        if let Some((name, file)) = &certificate
            && !Path::new(file).is_file()
        {
            return Err(format!("{name} names no file"));
        }

        let mut resource = parse_pairs(read_variable("OTEL_RESOURCE_ATTRIBUTES").as_ref())?;
        if let Some((_, service_name)) = read_variable("OTEL_SERVICE_NAME") {
            resource.insert("service.name".to_owned(), service_name);
        }

        Ok(Some(Self {
            uri,
            headers: parse_headers(otlp_option("HEADERS"))?,
            authorities: certificate.map_or(authorities.into(), |(_, file)| file.into()),
            timeout: parse_duration(otlp_option("TIMEOUT"), DEFAULT_TIMEOUT_MS)?,
            export_interval: parse_duration(
                read_variable("OTEL_BSP_SCHEDULE_DELAY"),
                DEFAULT_EXPORT_INTERVAL_MS,
            )?,
            resource,
        }))
    }
}

fn parse_endpoint((name, url): Variable, protocol: Option<Variable>) -> Result<Uri, String> {
    // Accept `http/protobuf` too, although the node sends JSON: collectors serve both at the same
    // URL.
    if let Some((name, _)) = protocol.filter(|(_, value)| !value.starts_with("http/")) {
        return Err(format!("{name} must be http/json, with the collector's port for HTTP (4318)"));
    }

    // `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT` holds a complete URL. `OTEL_EXPORTER_OTLP_ENDPOINT`
    // holds only a base URL, to which the path for traces is appended.
    let (base, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let full_url = if name.contains("TRACES") {
        url.clone()
    } else {
        format!("{}/v1/traces{query}", base.trim_end_matches('/'))
    };
    parse_http_url(&full_url)
        .ok_or_else(|| format!("{name} must begin with http:// or https:// and a host"))
}

/// Reads `name=value,name=value`, whose values are percent-encoded.
fn parse_pairs(variable: Option<&Variable>) -> Result<BTreeMap<String, String>, String> {
    let Some((name, list)) = variable else { return Ok(BTreeMap::new()) };
    let parse_pair = |pair: &str| {
        let (key, value) = pair.split_once('=')?;
        Some((key.trim().into(), percent_decode_str(value.trim()).decode_utf8().ok()?.into()))
    };
    let pairs: Option<_> =
        list.split(',').filter(|value| !value.trim().is_empty()).map(parse_pair).collect();
    pairs.ok_or_else(|| format!("{name} can't be read: write name=value,name=value"))
}

fn parse_headers(variable: Option<Variable>) -> Result<HeaderMap, String> {
    let parse_header = |(name, value): (String, String)| {
        let mut value = HeaderValue::try_from(value).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::try_from(name).ok()?, value))
    };
    let headers: Option<HeaderMap> =
        parse_pairs(variable.as_ref())?.into_iter().map(parse_header).collect();

    let (name, _) = variable.unwrap_or_default();
    let mut headers = headers.ok_or(format!("{name} has a character that no header may have"))?;
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(headers)
}

fn parse_duration(variable: Option<Variable>, default_ms: u64) -> Result<Duration, String> {
    let Some((name, value)) = variable else { return Ok(Duration::from_millis(default_ms)) };
    let ms = value.parse().ok().filter(|ms| (1..=600_000).contains(ms));
    ms.map(Duration::from_millis).ok_or(format!("{name} must be 1 to 600000 milliseconds"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_collector_is_configured_by_setting_or_otel_variables() {
        for (setting, variables, expected) in [
            ("", "", "off"),
            ("", "*ENDPOINT=http://a/otlp/", "http://a/otlp/v1/traces"),
            ("", "*ENDPOINT=http://a *TRACES_ENDPOINT=http://b/spans", "http://b/spans"),
            ("http://c/", "*ENDPOINT=http://a *PROTOCOL=grpc", "http://c/"),
            ("http://c/", "OTEL_SDK_DISABLED=True", "off"),
            ("", "*ENDPOINT=http://a *PROTOCOL=grpc", "OTEL_EXPORTER_OTLP_PROTOCOL"),
            ("", "*ENDPOINT=a:4318", "OTEL_EXPORTER_OTLP_ENDPOINT"),
            ("http://c/", "*HEADERS=key", "OTEL_EXPORTER_OTLP_HEADERS"),
            ("http://c/", "*HEADERS=key=a%0D%0Ab", "OTEL_EXPORTER_OTLP_HEADERS"),
            ("http://c/", "*TIMEOUT=5s", "OTEL_EXPORTER_OTLP_TIMEOUT"),
        ] {
            let variables = variables.replace('*', "OTEL_EXPORTER_OTLP_");
            let environment: BTreeMap<_, _> =
                variables.split(' ').filter_map(|value| value.split_once('=')).collect();
            let read_variable = |name: &str| environment.get(name).map(ToString::to_string);

            let result = Collector::from_settings(setting, Path::new(""), &read_variable).map(
                |configured| {
                    configured.map_or("off".to_owned(), |collector| collector.uri.to_string())
                },
            );
            let (Ok(actual) | Err(actual)) = result;
            assert_eq!(actual.split(' ').next(), Some(expected), "{variables}");
        }
    }
}
