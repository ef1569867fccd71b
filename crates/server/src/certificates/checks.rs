//! Health checks for TLS certificates. They report an expiry anywhere in a chain, files that can't
//! be reloaded, and a certificate that doesn't cover the node's advertised address.

use std::time::Duration;

use jeton_core::ids::UnixMs;
use jeton_core::text::rounded_duration;
use jeton_raft::{Alarm, NodeStatus, ProblemKind};
use jeton_tls::{Certificate, Validity};

use super::Certificates;

/// A certificate's expiry is reported at most this long in advance.
const EXPIRY_WARNING_WINDOW: Duration = Duration::from_secs(14 * 24 * 3600);
/// Limits the expiry warning to the last tenth of a certificate's lifetime. Otherwise a short-lived
/// certificate that is renewed on schedule would cause a permanent warning.
const EXPIRY_WARNING_DIVISOR: u32 = 10;

/// Checks the expiry of all certificates, and the host name in the client port's certificate.
pub(crate) fn find_problems(
    certificates: &Certificates,
    status: &NodeStatus,
    now: UnixMs,
) -> Vec<Alarm> {
    // Such a node renews its own certificate, and the command line warns operators about theirs.
    if certificates.key_store.is_some() {
        return Vec::new();
    }

    let local_member = status.members.iter().find(|member| member.id == status.node);
    let advertised_address = local_member.map_or("", |local| local.member.client_addr.as_str());

    let mut problems = Vec::new();
    for tls in certificates.ports.iter() {
        let Some(port) = &tls.port else { continue };
        let setting = tls.setting_name;
        problems.extend(check_own_expiry(setting, &port.certificate(), now));

        for issuer in port.issuers() {
            let name = format!("the certificate of its CA for {setting}, {},", issuer.holder);
            let advice = "renew or replace the certificate authority, on all nodes and callers";
            problems
                .extend(check_expiry(&name, &issuer, now).map(|alarm| alarm.with_advice(advice)));
        }

        if let Some(caller) = port.next_caller_to_expire(now.0 / 1_000) {
            let name = format!("the certificate of the caller {}", caller.holder);
            let alarm = check_expiry(&name, &caller, now);
            problems.extend(alarm.map(|alarm| alarm.with_advice("give that caller a new one")));
        }

        if let Some(error) = &*tls.reload_error.lock() {
            let message = format!("its certificate files for {setting} can't be used: {error}");
            let advice = "correct the files before you restart the node: it reads them within 30 s";
            problems.push(Alarm::new(ProblemKind::RestartFails, message).with_advice(advice));
        }
    }
    if let Some(port) = certificates.client() {
        problems.extend(check_host_name(&port.certificate(), advertised_address));
    }
    problems
}

fn check_own_expiry(port: &str, certificate: &Certificate, now: UnixMs) -> Option<Alarm> {
    let Certificate { not_before, not_after, .. } = *certificate;
    let validity = Validity { holder: certificate.names.to_list_text(), not_before, not_after };
    check_expiry(&format!("its certificate for {port}"), &validity, now)
}

/// Reports a certificate that has expired or expires soon. The message begins with `name`.
/// The times in `validity` are Unix seconds.
fn check_expiry(name: &str, validity: &Validity, now: UnixMs) -> Option<Alarm> {
    let Validity { not_before, not_after, .. } = *validity;
    let time_until_expiry = Duration::from_secs(not_after.saturating_sub(now.0 / 1_000));
    if time_until_expiry.is_zero() {
        let message = format!("{name} has expired, so new connections fail");
        return Some(Alarm::new(ProblemKind::CertificateExpired, message));
    }

    let lifetime = Duration::from_secs(not_after.saturating_sub(not_before));
    let warning_window = EXPIRY_WARNING_WINDOW.min(lifetime / EXPIRY_WARNING_DIVISOR);
    if time_until_expiry >= warning_window {
        return None;
    }
    let message = format!("{name} expires in {}", rounded_duration(time_until_expiry));
    Some(Alarm::new(ProblemKind::CertificateExpiring, message))
}

/// Reports a certificate that doesn't cover the address that this node advertises to clients.
pub(crate) fn check_host_name(
    certificate: &Certificate,
    advertised_address: &str,
) -> Option<Alarm> {
    let (host, _port) = advertised_address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    if certificate.names.covers(host) {
        return None;
    }
    let names = certificate.names.to_list_text();
    let message = format!("clients are directed to {host}, but its certificate is for {names}");
    Some(Alarm::new(ProblemKind::CertificateAddress, message))
}

#[cfg(test)]
mod tests {
    use jeton_tls::SubjectAltNames;

    use super::*;

    const SECONDS_PER_DAY: u64 = 24 * 3600;

    fn certificate(days: u64) -> Certificate {
        let dns = vec!["one.example".to_owned()];
        Certificate {
            names: SubjectAltNames { dns, ..SubjectAltNames::default() },
            not_before: 0,
            not_after: days * SECONDS_PER_DAY,
            allows_server_auth: true,
            fingerprint: String::new(),
            ids: Vec::new(),
        }
    }

    #[test]
    fn warning_starts_shortly_before_a_certificate_expires() {
        let problem_kind_at = |days, now: u64| {
            check_own_expiry("peer_tls", &certificate(days), UnixMs(now * 1_000))
                .map(|alarm| alarm.kind)
        };

        assert_eq!(problem_kind_at(365, 350 * SECONDS_PER_DAY), None);
        assert_eq!(
            problem_kind_at(365, 352 * SECONDS_PER_DAY),
            Some(ProblemKind::CertificateExpiring)
        );

        assert_eq!(problem_kind_at(1, SECONDS_PER_DAY / 2), None);
        assert_eq!(
            problem_kind_at(1, SECONDS_PER_DAY - 3600),
            Some(ProblemKind::CertificateExpiring)
        );
        assert_eq!(problem_kind_at(1, SECONDS_PER_DAY), Some(ProblemKind::CertificateExpired));
    }

    #[test]
    fn certificate_must_cover_the_advertised_address() {
        assert_eq!(check_host_name(&certificate(1), "one.example:7401"), None);
        let alarm = check_host_name(&certificate(1), "10.0.0.15:7401").unwrap();
        assert_eq!(
            alarm.description,
            "clients are directed to 10.0.0.15, but its certificate is for one.example"
        );
    }
}
