//! Makes the cluster's certificate authority, and the certificates that it signs. Keys are ECDSA P-256, which Java 8
//! and every later client know.

use std::ops::Range;
use std::time::Duration;

use model::controller::security::{Authority, Secret};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

use super::encrypted::unusable;
use super::{Error, Identity, Pem};

/// `valid_ms` counts from 1970.
///
/// # Errors
/// The machine gives no random numbers.
pub fn new_authority(name: String, valid_ms: Range<i64>) -> Result<Authority, Error> {
    let key = KeyPair::generate().map_err(unusable)?;
    let certificate = valid(authority_params(&name), valid_ms).self_signed(&key).map_err(unusable)?;
    Ok(Authority { name, certificate: certificate.pem(), key: Secret(key.serialize_pem()) })
}

/// A new key, and a server's certificate for it. `names` are host names and IP addresses.
///
/// # Errors
/// A name is not ASCII, or the machine gives no random numbers.
pub fn issue(authority: &Authority, names: &[String], valid_ms: Range<i64>) -> Result<Identity, Error> {
    let mut params = CertificateParams::new(names).map_err(unusable)?;
    params.distinguished_name = subject("Flotilla node");
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;

    let signing = KeyPair::from_pem(&authority.key.0).map_err(|_| Error::NoKey(authority.name.clone()))?;
    let issuer = Issuer::new(authority_params(&authority.name), signing);
    let key = KeyPair::generate().map_err(unusable)?;
    let certificate = valid(params, valid_ms).signed_by(&key, &issuer).map_err(unusable)?;
    let both = Pem::parse(&authority.name, [certificate.pem(), key.serialize_pem()].concat().as_bytes());
    Identity::new(both.clone(), both)
}

fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn subject(common_name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, common_name);
    subject
}

fn valid(mut params: CertificateParams, valid_ms: Range<i64>) -> CertificateParams {
    let at = |ms: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs((ms / 1_000).try_into().unwrap_or(0));
    params.not_before = at(valid_ms.start);
    params.not_after = at(valid_ms.end);
    params
}
