//! Prints the commands and addresses with which a user can try the nodes of `jeton dev`.

use jeton_cli_base::input::flags::default_endpoint;
use jeton_cli_base::output::print_stderr;
use jeton_nodes::pki::Pki;

use super::OAUTH_CLIENT;
use super::operator::IDENTITY;

/// Prints the hints to standard error. `secret` is the secret of the OAuth client.
pub(super) fn print_getting_started(endpoints: &[String], secret: &str, pki: Option<&Pki>) {
    let endpoint = &endpoints[0];

    // With several nodes or TLS, the connection flags are long. The examples then save them in a
    // profile first.
    let mut save_profile_line = String::new();
    let mut endpoint_flag = String::new();
    if endpoints.len() > 1 || pki.is_some() {
        save_profile_line =
            format!("  jeton profile set dev{}\n", connection_flags(endpoints, pki));
        endpoint_flag.push_str(" --profile dev");
    } else if *endpoint != default_endpoint() {
        endpoint_flag = connection_flags(endpoints, pki);
    }

    let mut scheme = "http";
    let mut curl_flag = String::new();
    let mut redis_url = format!("redis://{endpoint}");
    if let Some(pki) = pki
        && pki.requires_tls()
    {
        let ca_file = pki.authorities().display();
        scheme = "https";
        curl_flag = format!(" --cacert {ca_file}");
        // Most Redis libraries take the CA file as a separate option.
        redis_url = format!("rediss://{endpoint}   trusting {ca_file}");
    }

    print_stderr(&format!(
        "\nTry it in another shell:\n{save_profile_line}\
         \x20 jeton status{endpoint_flag}\n\
         \x20 jeton token create{endpoint_flag} --subject alice --client web\n\
         \x20 jeton token rotate{endpoint_flag} --client web <TOKEN>   twice: one successor\n\
         \x20 jeton revoke{endpoint_flag} --subject alice\n\
         \x20 jeton why{endpoint_flag} alice\n\
         \n\
         See who is logged in, in a browser:\n\
         \x20 {scheme}://{endpoint}/console\n\
         \n\
         Sessions, locks and counters, for any Redis library:\n\
         \x20 REDIS_URL={redis_url}\n\
         \n\
         OAuth (RFC 7009, RFC 7662), as the client {OAUTH_CLIENT}, until it stops:\n\
         \x20 SECRET={secret}\n\
         \x20 curl{curl_flag} -u {OAUTH_CLIENT}:$SECRET -d token=<TOKEN> \
         {scheme}://{endpoint}/oauth2/introspect\n\
         \x20 curl{curl_flag} -u {OAUTH_CLIENT}:$SECRET -d token=<TOKEN> \
         {scheme}://{endpoint}/oauth2/revoke"
    ));

    if pki.and_then(Pki::operator).is_some() {
        print_stderr(&format!(
            "\nAccess control is on. Create an API key for the console and for Redis libraries:\n\
             \x20 jeton access key add {IDENTITY}{endpoint_flag}"
        ));
    }
}

/// Returns the flags with which a command reaches the nodes, each with a leading space.
fn connection_flags(endpoints: &[String], pki: Option<&Pki>) -> String {
    let mut flags = format!(" --endpoint {}", endpoints.join(","));
    if let Some(pki) = pki {
        flags.push_str(&format!(" --tls-ca {}", pki.authorities().display()));
    }
    if let Some(files) = pki.and_then(Pki::operator) {
        flags.push_str(&format!(" --tls-cert {}", files.certificate.display()));
        flags.push_str(&format!(" --tls-key {}", files.key.display()));
    }
    flags
}
