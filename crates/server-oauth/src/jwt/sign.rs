//! Generates, imports and uses the keys that sign events and status lists. The default algorithm is
//! RS256, since every receiver supports it.
//!
//! | stored key | signs |
//! |---|---|
//! | RSA, in PKCS #1 | RS256 |
//! | RSASSA-PSS, in PKCS #8 | PS256 |
//! | P-256, P-384, Ed25519, in PKCS #8 | ES256, ES384, EdDSA |

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair,
    EcdsaSigningAlgorithm, Ed25519KeyPair,
};
use jeton_core::ids::UnixMs;
use jeton_core::issuer::{Issuer, SecretBytes, SigningKey};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse, ThumbprintHash};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use pkcs8::der::asn1::{AnyRef, OctetStringRef, UintRef};
use pkcs8::der::{self, Decode as _, Encode as _, Reader as _, SliceReader};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::{self, PemObject as _};
use serde_json::{Value, json};
use zeroize::Zeroizing;

// The object identifiers of algorithms and curves in a PKCS #8 key.
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const RSASSA_PSS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.10");
const ELLIPTIC_CURVE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

const ALGORITHMS: [Algorithm; 5] =
    [Algorithm::RS256, Algorithm::PS256, Algorithm::ES256, Algorithm::ES384, Algorithm::EdDSA];
const CURVES: [&EcdsaSigningAlgorithm; 2] =
    [&ECDSA_P256_SHA256_FIXED_SIGNING, &ECDSA_P384_SHA384_FIXED_SIGNING];
/// The sizes of RSA keys that the signing library accepts.
const RSA_BITS_MIN: usize = 2_048;
const RSA_BITS_MAX: usize = 8_192;

/// A failure to sign, or an unusable key.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct SigningError(String);

impl From<jsonwebtoken::errors::Error> for SigningError {
    fn from(error: jsonwebtoken::errors::Error) -> Self {
        Self(error.to_string())
    }
}

fn signing_error(message: &str) -> SigningError {
    SigningError(message.to_owned())
}

/// Creates the error for an unusable key file. The message states `cause` and lists the accepted
/// formats.
fn key_file_error(cause: &str) -> SigningError {
    SigningError(format!(
        "{cause}: write a private key in PEM, as `openssl genpkey` does: RSA with 2048 bits or \
         more, P-256, P-384 or Ed25519"
    ))
}

/// Returns the supported algorithm with this name, if any.
pub(crate) fn parse_algorithm(name: &str) -> Option<Algorithm> {
    ALGORITHMS.into_iter().find(|algorithm| format!("{algorithm:?}") == name)
}

/// Generates a private key. This is CPU-intensive for RSA, which searches for two primes.
pub(crate) fn generate_key(algorithm: Algorithm) -> Result<Zeroizing<Vec<u8>>, SigningError> {
    let generation_error =
        |_| signing_error("cannot generate a key: the system's random source failed");
    let generate_ecdsa_key = |curve| EcdsaKeyPair::generate(curve)?.to_pkcs8v1();

    let generated_key = match algorithm {
        Algorithm::ES256 => generate_ecdsa_key(&ECDSA_P256_SHA256_FIXED_SIGNING),
        Algorithm::ES384 => generate_ecdsa_key(&ECDSA_P384_SHA384_FIXED_SIGNING),
        Algorithm::EdDSA => Ed25519KeyPair::generate().and_then(|pair| pair.to_pkcs8v1()),
        _ => {
            let key = KeyPair::generate(KeySize::Rsa2048).map_err(generation_error)?;
            let der: Pkcs8V1Der<'_> = key.as_der().map_err(generation_error)?;
            return pkcs8_to_stored_form(der.as_ref(), Some(algorithm));
        }
    };
    Ok(Zeroizing::new(generated_key.map_err(generation_error)?.as_ref().to_vec()))
}

/// Parses a PEM private key in any common format, and returns it in the stored form.
/// `requested_algorithm` selects the signing algorithm; by default it follows from the key.
pub(crate) fn from_pem(
    text: &str,
    requested_algorithm: Option<Algorithm>,
) -> Result<Zeroizing<Vec<u8>>, SigningError> {
    let pem = Zeroizing::new(read_pem(text)?);
    let key = match &*pem {
        PrivateKeyDer::Pkcs1(key) => {
            pkcs1_to_stored_form(key.secret_pkcs1_der(), Algorithm::RS256, requested_algorithm)?
        }
        PrivateKeyDer::Sec1(key) => {
            sec1_to_stored_form(key.secret_sec1_der(), requested_algorithm)?
        }
        key => pkcs8_to_stored_form(key.secret_der(), requested_algorithm)?,
    };

    // Deriving the public key checks that the private key is usable.
    public_jwk(&key).map_err(|error| key_file_error(&format!("is damaged ({error})")))?;
    Ok(key)
}

/// Finds the first private key in a PEM file, and skips certificates and parameters.
fn read_pem(text: &str) -> Result<PrivateKeyDer<'static>, SigningError> {
    // Normalize the text first. An editor may have added a byte order mark, and a pasted key may be
    // indented or lack some trailing dashes.
    let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim());
    let lines = lines.flat_map(|line| {
        if line.starts_with("-----") {
            [line.trim_end_matches('-'), "-----\n"]
        } else {
            [line, "\n"]
        }
    });
    let text = Zeroizing::new(lines.collect::<Vec<_>>().concat());

    let parse_result = match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        // The END line was cut off, probably when the key was pasted. The key itself may be
        // complete, so append the line and try again.
        Err(pem::Error::MissingSectionEnd { end_marker: label }) => {
            let key = text.split("\n-----END").next().unwrap_or_default().as_bytes();
            let repaired_pem = Zeroizing::new([key, b"\n-----END ", &label, b"-----"].concat());
            PrivateKeyDer::from_pem_slice(&repaired_pem)
        }
        result => result,
    };

    parse_result.map_err(|error| match error {
        _ if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") => {
            signing_error("has a passphrase: remove it with `openssl pkey`")
        }
        pem::Error::NoItemsFound if !text.contains("-----BEGIN ") => key_file_error("is not PEM"),
        pem::Error::NoItemsFound => {
            key_file_error("contains no private key in PKCS #8, PKCS #1 or SEC 1")
        }
        pem::Error::Base64Decode(_) => signing_error("is damaged: its base64 is invalid"),
        _ => key_file_error("has a damaged BEGIN or END line"),
    })
}

/// Converts a SEC 1 elliptic curve key to the form that is stored. Tries each supported curve.
fn sec1_to_stored_form(
    der: &[u8],
    requested_algorithm: Option<Algorithm>,
) -> Result<Zeroizing<Vec<u8>>, SigningError> {
    for curve in CURVES {
        if let Ok(pair) = EcdsaKeyPair::from_private_key_der(curve, der)
            && let Ok(document) = pair.to_pkcs8v1()
        {
            return pkcs8_to_stored_form(document.as_ref(), requested_algorithm);
        }
    }
    Err(key_file_error("is damaged, or on an unsupported curve"))
}

/// Converts a PKCS #8 key to the form that is stored.
fn pkcs8_to_stored_form(
    der: &[u8],
    requested_algorithm: Option<Algorithm>,
) -> Result<Zeroizing<Vec<u8>>, SigningError> {
    let info = read_pkcs8(der).map_err(damaged_key_error)?;
    let declared_algorithm = key_algorithm(&info)
        .ok_or_else(|| key_file_error("has an unsupported algorithm or curve"))?;

    // An RSA key may serve two algorithms. Any other key must match the requested one exactly.
    match (declared_algorithm, requested_algorithm.unwrap_or(declared_algorithm)) {
        (Algorithm::RS256 | Algorithm::PS256, _) => pkcs1_to_stored_form(
            info.private_key.as_bytes(),
            declared_algorithm,
            requested_algorithm,
        ),
        (declared, requested) if declared != requested => {
            Err(algorithm_mismatch_error(declared, requested))
        }
        // The JWT library can't parse an Ed25519 private key that includes the optional public key
        // or attributes, so strip both.
        (Algorithm::EdDSA, _) => {
            encode_pkcs8(info.algorithm, info.private_key.as_bytes()).map_err(damaged_key_error)
        }
        _ => Ok(Zeroizing::new(der.to_vec())),
    }
}

/// Checks the size of a PKCS #1 RSA key, and converts it to the stored form. `declared_algorithm`
/// is the algorithm that the key file specifies.
fn pkcs1_to_stored_form(
    key: &[u8],
    declared_algorithm: Algorithm,
    requested_algorithm: Option<Algorithm>,
) -> Result<Zeroizing<Vec<u8>>, SigningError> {
    match modulus_bits(key).map_err(damaged_key_error)? {
        ..RSA_BITS_MIN => {
            return Err(signing_error("is too short: RSA keys have 2048 bits or more today"));
        }
        RSA_BITS_MIN..=RSA_BITS_MAX => {}
        _ => return Err(signing_error("is too long: use an RSA key with at most 8192 bits")),
    }

    match (declared_algorithm, requested_algorithm.unwrap_or(declared_algorithm)) {
        (Algorithm::RS256, Algorithm::RS256) => Ok(Zeroizing::new(key.to_vec())),
        (_, Algorithm::PS256) => {
            let pss = AlgorithmIdentifierRef { oid: RSASSA_PSS, parameters: Some(AnyRef::NULL) };
            encode_pkcs8(pss, key).map_err(damaged_key_error)
        }
        (declared, requested) => Err(algorithm_mismatch_error(declared, requested)),
    }
}

fn damaged_key_error(error: der::Error) -> SigningError {
    key_file_error(&format!("is damaged ({error})"))
}

fn algorithm_mismatch_error(declared: Algorithm, requested: Algorithm) -> SigningError {
    SigningError(format!("is for {declared:?}, and can't sign with {requested:?}"))
}

/// Returns the size of a PKCS #1 RSA key, which begins with its version and modulus (RFC 8017
/// §A.1.2).
fn modulus_bits(key: &[u8]) -> der::Result<usize> {
    let sequence = AnyRef::decode(&mut SliceReader::new(key)?)?;
    let mut fields = SliceReader::new(sequence.value())?;
    let _version: u8 = fields.decode()?;
    let modulus: UintRef<'_> = fields.decode()?;
    let leading_zero_bits =
        modulus.as_bytes().first().map_or(0, |first| first.leading_zeros() as usize);
    Ok(modulus.as_bytes().len() * 8 - leading_zero_bits)
}

/// Parses a PKCS #8 key. Ignores trailing bytes, which a stored key may have.
fn read_pkcs8(key: &[u8]) -> der::Result<PrivateKeyInfoRef<'_>> {
    SliceReader::new(key)?.decode()
}

fn encode_pkcs8(
    algorithm: AlgorithmIdentifierRef<'_>,
    key: &[u8],
) -> der::Result<Zeroizing<Vec<u8>>> {
    let info = PrivateKeyInfoRef::new(algorithm, OctetStringRef::new(key)?);
    let mut encoded = Zeroizing::new(vec![0; usize::try_from(info.encoded_len()?)?]);
    info.encode_to_slice(&mut encoded)?;
    Ok(encoded)
}

fn key_algorithm(key: &PrivateKeyInfoRef<'_>) -> Option<Algorithm> {
    match (key.algorithm.oid, key.algorithm.parameters_oid().ok()) {
        (RSA, _) => Some(Algorithm::RS256),
        (RSASSA_PSS, _) => Some(Algorithm::PS256),
        (ELLIPTIC_CURVE, Some(P256)) => Some(Algorithm::ES256),
        (ELLIPTIC_CURVE, Some(P384)) => Some(Algorithm::ES384),
        (ED25519, _) => Some(Algorithm::EdDSA),
        _ => None,
    }
}

/// Returns the algorithm and the encoding key for a stored key.
fn load_encoding_key(private: &[u8]) -> Result<(Algorithm, EncodingKey), SigningError> {
    // Only RS256 keys are stored in PKCS #1 instead of PKCS #8.
    let Ok(info) = read_pkcs8(private) else {
        return Ok((Algorithm::RS256, EncodingKey::from_rsa_der(private)));
    };

    let algorithm = key_algorithm(&info);
    let algorithm = algorithm
        .ok_or_else(|| signing_error("a newer release created this key: upgrade this node"))?;

    let key = match algorithm {
        Algorithm::ES256 | Algorithm::ES384 => EncodingKey::from_ec_der(private),
        Algorithm::EdDSA => EncodingKey::from_ed_der(private),
        _ => EncodingKey::from_rsa_der(info.private_key.as_bytes()),
    };
    Ok((algorithm, key))
}

/// Returns whether older releases can sign with this stored key. They support only RS256, whose
/// keys are stored in PKCS #1.
pub(crate) fn is_backward_compatible(private: &[u8]) -> bool {
    read_pkcs8(private).is_err()
}

fn public_jwk(private: &[u8]) -> Result<Jwk, SigningError> {
    let (algorithm, key) = load_encoding_key(private)?;
    Ok(Jwk::from_encoding_key(&key, algorithm)?)
}

/// Builds a signing key whose id is the thumbprint of its public key (RFC 7638).
pub(crate) fn signing_key(private: &[u8], signs_from: UnixMs) -> Result<SigningKey, SigningError> {
    let id = public_jwk(private)?.thumbprint(ThumbprintHash::SHA256)?;
    let private = SecretBytes(private.to_vec());
    Ok(SigningKey { id: id.into(), private, signs_from, ends_at: None })
}

/// Returns the JWK set that an issuer publishes.
pub(crate) fn key_set(issuer: &Issuer, now: UnixMs) -> Result<Value, SigningError> {
    let mut keys = Vec::new();
    for key in issuer.published_keys_at(now) {
        let mut jwk = public_jwk(&key.private.0)?;
        jwk.common.key_id = Some(key.id.to_string());
        jwk.common.public_key_use = Some(PublicKeyUse::Signature);
        keys.push(jwk);
    }
    Ok(json!({ "keys": keys }))
}

/// Signs `claims` as a JWT with the issuer's current key. `token_type` becomes the header's `typ`.
pub(crate) fn sign(
    issuer: &Issuer,
    now: UnixMs,
    token_type: &str,
    claims: &Value,
) -> Result<String, SigningError> {
    let key = issuer.signing_key_at(now).ok_or_else(|| signing_error("the issuer has no key"))?;
    let (algorithm, private) = load_encoding_key(&key.private.0)?;
    let header = Header {
        typ: Some(token_type.to_owned()),
        kid: Some(key.id.to_string()),
        ..Header::new(algorithm)
    };
    Ok(jsonwebtoken::encode(&header, claims, &private)?)
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::encoding::EcPrivateKeyRfc5915Der;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use jsonwebtoken::{DecodingKey, Validation, decode};

    use super::*;

    fn pem(label: &str, der: &[u8]) -> String {
        let text = STANDARD.encode(der);
        let lines: Vec<_> = text.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
        format!("-----BEGIN {label}-----\r\n{}\r\n-----END {label}-----\n", lines.join("\r\n"))
    }

    #[test]
    fn signed_token_verifies_with_published_key() {
        for algorithm in ALGORITHMS {
            let private_key = generate_key(algorithm).expect("a key");
            let first_key = signing_key(&private_key, UnixMs(5)).expect("a key");
            let url = "https://i".into();
            let endpoints = "https://j".into();
            let issuer = Issuer { url, endpoints, keys: vec![first_key] };

            let claims = json!({ "iss": "https://i", "jti": "a" });
            let token = sign(&issuer, UnixMs(9), "secevent+jwt", &claims).expect("signed");

            let jwk_set = key_set(&issuer, UnixMs(9)).expect("a set");
            let name = format!("{algorithm:?}");
            assert_eq!(
                (&jwk_set["keys"][0]["use"], &jwk_set["keys"][0]["alg"]),
                (&json!("sig"), &json!(name))
            );
            assert_eq!(parse_algorithm(&name), Some(algorithm));

            // Verify the token as a receiver would, with the published key.
            let jwk: Jwk = serde_json::from_value(jwk_set["keys"][0].clone()).expect("a key");
            let mut validation = Validation::new(algorithm);
            validation.required_spec_claims.clear();
            let decoded =
                decode::<Value>(&token, &DecodingKey::from_jwk(&jwk).expect("a key"), &validation);
            let decoded = decoded.expect("the signature is valid");
            assert_eq!(decoded.claims, claims);
            assert_eq!(
                (decoded.header.kid, decoded.header.typ),
                (jwk.common.key_id, Some("secevent+jwt".to_owned()))
            );
        }
    }

    #[test]
    fn common_pem_formats_are_parsed() {
        let private_key = generate_key(Algorithm::RS256).expect("a key");
        let rsa = pem("RSA PRIVATE KEY", &private_key);
        assert_eq!(from_pem(&rsa, None).expect("a key"), private_key);
        assert!(is_backward_compatible(&private_key));

        // The same RSA key can be imported for PS256.
        let with_pss = from_pem(&rsa, Some(Algorithm::PS256)).expect("RSA supports PS256");
        assert_eq!(load_encoding_key(&with_pss).expect("a key").0, Algorithm::PS256);
        assert_eq!(from_pem(&pem("PRIVATE KEY", &with_pss), None).expect("a key"), with_pss);

        // An RSA key in PKCS #8 is converted to PKCS #1.
        let pair = KeyPair::generate(KeySize::Rsa2048).expect("a key");
        let der: Pkcs8V1Der<'_> = pair.as_der().expect("DER");
        assert!(is_backward_compatible(
            &from_pem(&pem("PRIVATE KEY", der.as_ref()), None).expect("a key")
        ));

        for algorithm in [Algorithm::ES256, Algorithm::ES384, Algorithm::EdDSA] {
            let key = generate_key(algorithm).expect("a key");
            let text = pem("PRIVATE KEY", &key);
            assert_eq!(from_pem(&text, None).expect("a key"), key);
            assert!(
                !is_backward_compatible(&key) && from_pem(&text, Some(Algorithm::RS256)).is_err()
            );
        }

        // Unusable files get errors that explain the problem.
        let parse_error = |text: &str| from_pem(text, None).expect_err(text).to_string();
        assert!(parse_error("").contains("is not PEM"));
        assert!(parse_error(&pem("ENCRYPTED PRIVATE KEY", &private_key)).contains("passphrase"));
        assert!(parse_error(&pem("CERTIFICATE", &private_key)).contains("openssl genpkey"));
        assert!(parse_error(&pem("EC PRIVATE KEY", &private_key)).contains("openssl genpkey"));
        assert!(parse_error("-----BEGIN PRIVATE KEY-----\n§§\n").contains("damaged"));
        assert!(from_pem(&pem("RSA PRIVATE KEY", &private_key[..99]), None).is_err());
    }

    #[test]
    fn pem_key_is_parsed_despite_paste_damage_or_extra_blocks() {
        let key = generate_key(Algorithm::ES384).expect("a key");
        let text = pem("PRIVATE KEY", &key);
        let pair = EcdsaKeyPair::from_pkcs8(CURVES[1], &key).expect("a key");
        let sec1: EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().expect("DER");

        for file in [
            format!("\u{feff}{text}"),
            format!("key: |\n  {}", text.replace('\n', "\n  ")),
            text.trim_end().trim_end_matches('-').to_owned(),
            text.replace("-----END PRIVATE KEY-----", ""),
            pem("CERTIFICATE", b"other") + &text,
            pem("EC PARAMETERS", b"curve") + &pem("EC PRIVATE KEY", sec1.as_ref()),
        ] {
            assert_eq!(from_pem(&file, None).expect(&file), key);
        }
    }

    #[test]
    fn ps256_key_is_stored_as_pkcs8_with_a_fixed_rsassa_pss_header() {
        let rsa = generate_key(Algorithm::RS256).expect("a key");
        let stored =
            pkcs1_to_stored_form(&rsa, Algorithm::RS256, Some(Algorithm::PS256)).expect("a key");
        // DER: version 0, RSASSA-PSS with NULL parameters, and the start of the key's octet string.
        let expected_header =
            [2, 1, 0, 0x30, 13, 6, 9, 42, 134, 72, 134, 247, 13, 1, 1, 10, 5, 0, 4, 0x82];
        assert_eq!((&stored[4..24], &stored[26..]), (&expected_header[..], &rsa[..]));
    }
}
