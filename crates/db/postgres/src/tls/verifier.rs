//! Checks the server's certificate as strictly as `sslmode` asks, and always the handshake's signature.
//!
//! rustls follows the rules of browsers. libpq accepts more, and PostgreSQL's manual tells operators to make such certificates:
//! those of version 1, a self-signed authority as the server's own certificate, and a host name that is only in the common name.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{
        CertificateDer, CertificateRevocationListDer, ServerName, SignatureVerificationAlgorithm,
        SubjectPublicKeyInfoDer, UnixTime,
    },
    server::ParsedCertificate,
};
use webpki::RawPublicKeyEntity;
use x509_cert::{
    Certificate, Version,
    der::{Decode as _, Encode as _, oid::db::rfc4519::COMMON_NAME},
    ext::pkix::{NameConstraints, SubjectAltName, name::GeneralName},
};

/// The authorities that are trusted.
#[derive(Debug)]
pub(super) struct Roots {
    /// The verifier of rustls, which is asked first.
    strict: Arc<WebPkiServerVerifier>,
    /// The certificates of the operator's own file, unless there are revocation lists. Only they
    /// get libpq's leniency.
    lenient: Vec<Certificate>,
}

type RevocationLists = Vec<CertificateRevocationListDer<'static>>;

impl Roots {
    /// The certificates of the operator's file.
    pub(super) fn of_file(
        certificates: Vec<CertificateDer<'static>>,
        revoked: RevocationLists,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        // The lenient check does not apply revocation lists, so it must accept nothing if there are any.
        let lenient = certificates
            .iter()
            .filter(|_| revoked.is_empty())
            .filter_map(|der| parse(der).ok())
            .collect();
        let mut store = RootCertStore::empty();
        for certificate in certificates {
            store.add(certificate).map_err(|error| error.to_string())?;
        }
        Self::new(store, lenient, revoked, provider)
    }

    /// The authorities that the system trusts, and those that browsers trust.
    pub(super) fn public(revoked: RevocationLists, provider: &Arc<CryptoProvider>) -> Result<Self, String> {
        let mut store: RootCertStore = webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect();
        store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Self::new(store, Vec::new(), revoked, provider)
    }

    fn new(
        store: RootCertStore,
        lenient: Vec<Certificate>,
        revoked: RevocationLists,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let strict =
            WebPkiServerVerifier::builder_with_provider(Arc::new(store), provider.clone()).with_crls(revoked);
        Ok(Self {
            strict: strict.build().map_err(|error| error.to_string())?,
            lenient,
        })
    }

    /// rustls refuses some certificates for their form, although the right root would make libpq's rules accept them.
    /// The operator can add that root, so the error then names an unknown issuer.
    fn explain_refusal(&self, certificate: &Certificate, strict_error: Error) -> Error {
        let is_self_signed =
            certificate.tbs_certificate().subject() == certificate.tbs_certificate().issuer();
        if is_self_signed || is_version_1(certificate) && !self.lenient.is_empty() {
            CertificateError::UnknownIssuer.into()
        } else {
            strict_error
        }
    }
}

/// Applies the rules of rustls, and then those of libpq to a certificate that rustls has refused.
#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts any certificate.
    roots: Option<Roots>,
    /// True if the certificate must name the host (`sslmode=verify-full`).
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(roots: Option<Roots>, checks_name: bool, provider: &CryptoProvider) -> Self {
        Self {
            roots,
            checks_name,
            algorithms: provider.signature_verification_algorithms,
        }
    }

    /// The operator's root for which libpq accepts a certificate: the certificate itself, or the signer of one of
    /// version 1.
    fn lenient_root<'r>(&self, roots: &'r Roots, certificate: &Certificate) -> Option<&'r Certificate> {
        let vouches = |root: &Certificate| {
            root == certificate || is_version_1(certificate) && self.has_signed(root, certificate)
        };
        roots.lenient.iter().find(|root| vouches(root))
    }

    /// Returns `true` if a root has signed a certificate directly.
    /// A root with name constraints never counts, because this check does not apply them.
    fn has_signed(&self, root: &Certificate, certificate: &Certificate) -> bool {
        let (Ok(signed), Ok(algorithm_der)) = (
            certificate.tbs_certificate().to_der(),
            certificate.signature_algorithm().to_der(),
        ) else {
            return false;
        };
        // rustls identifies an algorithm by its DER encoding without the outer header, so only the ends are compared.
        let algorithms = self
            .algorithms
            .all
            .iter()
            .filter(|algorithm| algorithm_der.ends_with(&algorithm.signature_alg_id()));
        root.tbs_certificate().subject() == certificate.tbs_certificate().issuer()
            && matches!(
                root.tbs_certificate().get_extension::<NameConstraints>(),
                Ok(None)
            )
            && verify_signature(root, algorithms, &signed, certificate.signature().raw_bytes()).is_ok()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // Without roots, `sslmode` asks only for encryption.
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };

        let error = match roots
            .strict
            .verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
        {
            Ok(verified) => return Ok(verified),
            Err(error) => error,
        };

        // rustls checks the name last, so the chain is valid if only the name is wrong.
        let certificate = parse(end_entity)?;
        let has_valid_chain = matches!(
            error,
            Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
            )
        );
        if !has_valid_chain {
            let Some(root) = self.lenient_root(roots, &certificate) else {
                return Err(roots.explain_refusal(&certificate, error));
            };
            check_dates(root, now)?;
            check_dates(&certificate, now)?;
        }

        let has_name = ParsedCertificate::try_from(end_entity)
            .is_ok_and(|parsed| verify_server_name(&parsed, name).is_ok());
        if self.checks_name && !has_name && !has_common_name(&certificate, name) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // The helpers of rustls cannot parse a certificate of version 1, so both signature checks use only its public
        // key.
        let of_scheme = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        verify_signature(
            &parse(certificate)?,
            of_scheme.flat_map(|(_, algorithms)| *algorithms),
            message,
            signed.signature(),
        )?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(
            message,
            &public_key(&parse(certificate)?)?,
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, CertificateError> {
    Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)
}

fn is_version_1(certificate: &Certificate) -> bool {
    certificate.tbs_certificate().version() == Version::V1
}

fn public_key(certificate: &Certificate) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    let key = certificate.tbs_certificate().subject_public_key_info().to_der();
    key.map(Into::into).map_err(|_| CertificateError::BadEncoding)
}

/// Verifies a signature by the key of a certificate, with any of some algorithms.
fn verify_signature<'a>(
    signer: &Certificate,
    mut algorithms: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let key = public_key(signer)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    let is_valid = algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok());
    is_valid.then_some(()).ok_or(CertificateError::BadSignature)
}

fn check_dates(certificate: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    let validity = certificate.tbs_certificate().validity();
    if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
        Err(CertificateError::NotValidYet)
    } else if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
        Err(CertificateError::Expired)
    } else {
        Ok(())
    }
}

/// Returns `true` if the first common name is the host. It counts only without an alternative name of the host's type.
fn has_common_name(certificate: &Certificate, name: &ServerName<'_>) -> bool {
    let is_address = matches!(name, ServerName::IpAddress(_));
    let Ok(alternatives) = certificate.tbs_certificate().get_extension::<SubjectAltName>() else {
        return false;
    };
    let has_alternative = alternatives
        .iter()
        .flat_map(|(_, names)| &names.0)
        .any(|alternative| match alternative {
            GeneralName::DnsName(_) => !is_address,
            GeneralName::IpAddress(_) => is_address,
            _ => false,
        });

    let mut parts = certificate.tbs_certificate().subject().iter();
    let common = parts
        .find(|part| part.oid == COMMON_NAME)
        .and_then(|part| str::from_utf8(part.value.value()).ok());

    let host = name.to_str();
    // A wildcard stands for the first label of a host name, and never matches an IP address.
    !has_alternative
        && common.is_some_and(|common| match (common.strip_prefix("*."), host.split_once('.')) {
            (Some(domain), Some((_, rest))) if !is_address => domain.eq_ignore_ascii_case(rest),
            _ => common.eq_ignore_ascii_case(&host),
        })
}
