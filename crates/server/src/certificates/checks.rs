//! Finds problems with the certificates that this node serves: those that expire soon, and those
//! that don't contain the address that clients use.

use std::time::Duration;

use jeton_core::ids::UnixMs;
use jeton_core::text::rounded_duration;
use jeton_raft::{Status, Trouble, TroubleKind};
use jeton_server_base::metrics::Served;
use jeton_tls::Certificate;

/// The earliest time before its expiry at which a certificate is reported.
const SOON: Duration = Duration::from_secs(14 * 24 * 3600);
/// A certificate is reported only in the last tenth of its lifetime, because one-day certificates
/// are renewed every few hours.
const LAST_PART: u32 = 10;
const RENEW: &str = "replace its files: the node reads them within 30 s";

/// Checks the expiry of all certificates, and the host name in the client port's certificate.
pub(crate) fn of(served: &[Served], status: &Status, now: UnixMs) -> Vec<Trouble> {
    let own = status.members.iter().find(|member| member.id == status.node);
    let address = own.map_or("", |own| own.member.client_addr.as_str());
    let ends = served.iter().filter_map(|(port, certificate, _)| ends(port, certificate, now));
    let misnamed = served.iter().filter(|(port, ..)| *port == "client_tls");
    ends.chain(misnamed.filter_map(|(_, certificate, _)| names(certificate, address))).collect()
}

fn ends(port: &str, certificate: &Certificate, now: UnixMs) -> Option<Trouble> {
    let Certificate { begins_at, ends_at, .. } = *certificate;
    let left = Duration::from_secs(ends_at.saturating_sub(now.0 / 1_000));
    if left.is_zero() {
        let what =
            format!("its certificate for {port} has expired: no client can connect any more");
        return Some(Trouble::new(TroubleKind::CertificateEnded, what, RENEW));
    }
    let whole = Duration::from_secs(ends_at.saturating_sub(begins_at));
    (left < SOON.min(whole / LAST_PART)).then(|| {
        let what = format!("its certificate for {port} expires in {}", rounded_duration(left));
        Trouble::new(TroubleKind::CertificateEnds, what, RENEW)
    })
}

fn names(certificate: &Certificate, address: &str) -> Option<Trouble> {
    let host = address.rsplit_once(':')?.0.trim_matches(['[', ']']);
    (!certificate.names.covers(host)).then(|| {
        let names = certificate.names.listed();
        let what = format!("clients are directed to {host}, but its certificate is for {names}");
        let advice = "give it a certificate that names this address, or set client_advertise to a \
                      name in it";
        Trouble::new(TroubleKind::CertificateAddress, what, advice)
    })
}

#[cfg(test)]
mod tests {
    use jeton_tls::Names;

    use super::*;

    const DAY: u64 = 24 * 3600;

    fn certificate(days: u64) -> Certificate {
        let dns = vec!["one.example".to_owned()];
        Certificate {
            names: Names { dns, ..Names::default() },
            begins_at: 0,
            ends_at: days * DAY,
            is_servers: true,
            fingerprint: String::new(),
            ids: Vec::new(),
        }
    }

    #[test]
    fn a_certificate_is_complained_of_in_its_last_tenth_and_two_weeks_at_most() {
        let kind = |days, now: u64| {
            ends("peer_tls", &certificate(days), UnixMs(now * 1_000)).map(|it| it.kind)
        };
        assert_eq!(kind(365, 350 * DAY), None);
        assert_eq!(kind(365, 352 * DAY), Some(TroubleKind::CertificateEnds));
        assert_eq!(kind(1, DAY / 2), None);
        assert_eq!(kind(1, DAY - 3600), Some(TroubleKind::CertificateEnds));
        assert_eq!(kind(1, DAY), Some(TroubleKind::CertificateEnded));
    }

    #[test]
    fn a_certificate_names_the_address_that_clients_are_sent_to() {
        assert_eq!(names(&certificate(1), "one.example:7401"), None);
        let trouble = names(&certificate(1), "10.0.0.15:7401").unwrap();
        assert_eq!(
            trouble.what,
            "clients are directed to 10.0.0.15, but its certificate is for one.example"
        );
    }
}
