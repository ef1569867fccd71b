//! Parses Redis URLs in the forms that Redis client libraries accept.

use percent_encoding::percent_decode_str;
use tonic::transport::Uri;

const DEFAULT_PORT: u16 = 6379;
/// The number of databases of a Redis server in its default configuration.
const DATABASE_COUNT: u8 = 16;

/// A Redis server's address, credentials and database number.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub port: u16,
    pub tls: bool,
    /// The arguments for `AUTH`: the user name and the password, each only if the URL has it.
    pub credentials: Vec<String>,
    pub db: u8,
}

impl Address {
    /// Parses a Redis URL. The error completes the sentence "the URL of Redis …", and never
    /// contains the password.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let url = url.trim().trim_matches(['"', '\'']);
        let (scheme, _) = url.split_once("://").unwrap_or_default();
        let mut tls = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" | "tcp" => false,
            "rediss" | "valkeys" | "tls" => true,
            "unix" | "redis+socket" | "redis+unix" => return Err("names a socket, not a port"),
            _ => return Err("begins with neither redis:// nor rediss://"),
        };

        // Reject `#`: it is probably part of a password, but the parser would drop it as a
        // fragment.
        let syntax_error = "can't be read, perhaps since its password is not percent-encoded";
        if url.contains('#') {
            return Err(syntax_error);
        }
        let uri: Uri = url.parse().map_err(|_| syntax_error)?;
        let authority = uri.authority().ok_or("has no host")?.as_str();
        let (credentials, host_port) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (mut user, mut password) = credentials.split_once(':').unwrap_or((credentials, ""));

        // The database number may be in the path or in a query parameter.
        let path = uri.path().trim_matches('/');
        let mut databases = if path.is_empty() { Vec::new() } else { vec![path] };
        for pair in uri.query().unwrap_or_default().split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            match &*name.to_ascii_lowercase() {
                "db" | "database" | "dbindex" | "defaultdatabase" => databases.push(value),
                "user" | "username" => user = value,
                "password" | "auth" => password = value,
                "ssl" | "tls" => tls |= value == "1" || value.eq_ignore_ascii_case("true"),
                // Ignore other parameters, which configure the app's timeouts and connection pools.
                _ => {}
            }
        }

        databases.dedup();
        let db = match databases[..] {
            [] => 0,
            [db] => db
                .parse()
                .ok()
                .filter(|db| *db < DATABASE_COUNT)
                .ok_or("has no database from 0 to 15")?,
            _ => return Err("names two databases"),
        };

        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let credentials =
            [user, password].into_iter().filter(|part| !part.is_empty()).map(decode).collect();

        let host = uri.host().filter(|host| !host.is_empty()).ok_or("has no host")?;
        let is_port_omitted = host_port.trim_end_matches(':') == host;
        let port = if is_port_omitted {
            DEFAULT_PORT
        } else {
            uri.port_u16().ok_or("has no valid port")?
        };

        Ok(Self { host: host.to_owned(), port, tls, credentials, db })
    }

    /// Returns this address with another host and port. An empty `host` keeps the current host.
    pub fn with_host_port(&self, host: &str, port: u16) -> Self {
        let host = match host {
            "" => self.host.clone(),
            // An IPv6 address needs brackets.
            host if host.contains(':') => format!("[{host}]"),
            host => host.to_owned(),
        };
        Self { host, port, ..self.clone() }
    }

    pub fn host_port(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse_as_in_redis_client_libraries() {
        for (url, expected) in [
            ("redis://localhost", "localhost:6379 false [] 0"),
            ("redis://:p%40ss@a:1/3", "a:1 false [\"p@ss\"] 3"),
            ("rediss://me:it@[::1]:1/", "[::1]:1 true [\"me\", \"it\"] 0"),
            ("redis://a?db=2", "a:6379 false [] 2"),
            ("\"valkey://a/2?db=2&socket_timeout=5&ssl=True\"", "a:6379 true [] 2"),
            ("tcp://a:1?auth=it&database=4", "a:1 false [\"it\"] 4"),
        ] {
            let address = Address::parse(url).unwrap();
            assert_eq!(
                format!(
                    "{} {} {:?} {}",
                    address.host_port(),
                    address.tls,
                    address.credentials,
                    address.db
                ),
                expected
            );
        }

        let invalid_urls = "localhost:6379 http://a:1 redis://a:1/16 redis://a:1/x redis://a?db=x \
                     redis://a/1?db=2 redis://a:x redis://a:70000 unix:///r.sock redis://:1#b@a";
        for url in invalid_urls.split(' ') {
            assert!(Address::parse(url).is_err(), "{url}");
        }
    }
}
