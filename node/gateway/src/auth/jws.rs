//! Lets `jsonwebtoken` verify signatures with `ring`.
//!
//! TLS already needs `ring`, while each of the library's own providers would add a second implementation of RSA and the
//! NIST curves to the build. HMAC is absent on purpose: an issuer's keys are public, so they cannot be shared secrets.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, signature};
use ring::signature::{self as schemes, RsaPublicKeyComponents, UnparsedPublicKey};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier(*algorithm, key.clone()))),
    // These export keys and compute thumbprints, which verification never does.
    key_utils: KeyUtils::new_unimplemented(),
};

/// Must be called before a token is decoded.
pub(super) fn install_provider() {
    let _already_installed = PROVIDER.install_default();
}

/// Whether `key` has a type and a size that can verify a signature.
pub(super) fn is_supported(key: &DecodingKey) -> bool {
    match (key.family(), key.kind()) {
        (_, DecodingKeyKind::RsaModulusExponent { n, .. }) => (256..=1024).contains(&without_sign(n).len()),
        // An uncompressed point of P-256 or P-384.
        (AlgorithmFamily::Ec, DecodingKeyKind::SecretOrDer(point)) => matches!(point.len(), 65 | 97),
        (AlgorithmFamily::Ed, DecodingKeyKind::SecretOrDer(point)) => point.len() == 32,
        _ => false,
    }
}

/// Some issuers publish an RSA modulus with a sign byte, as Java's `BigInteger` writes it.
fn without_sign(modulus: &[u8]) -> &[u8] {
    modulus.strip_prefix(&[0]).unwrap_or(modulus)
}

struct RingVerifier(Algorithm, DecodingKey);

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl signature::Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let verified = match self.1.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                let scheme = match self.0 {
                    Algorithm::RS256 => &schemes::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::RS384 => &schemes::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::RS512 => &schemes::RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::PS256 => &schemes::RSA_PSS_2048_8192_SHA256,
                    Algorithm::PS384 => &schemes::RSA_PSS_2048_8192_SHA384,
                    Algorithm::PS512 => &schemes::RSA_PSS_2048_8192_SHA512,
                    _ => return Err(signature::Error::new()),
                };
                let n = without_sign(n);
                let e = e.as_slice();
                RsaPublicKeyComponents { n, e }.verify(scheme, message, signature)
            }
            DecodingKeyKind::SecretOrDer(point) => {
                let scheme: &dyn schemes::VerificationAlgorithm = match self.0 {
                    Algorithm::ES256 => &schemes::ECDSA_P256_SHA256_FIXED,
                    Algorithm::ES384 => &schemes::ECDSA_P384_SHA384_FIXED,
                    Algorithm::EdDSA => &schemes::ED25519,
                    _ => return Err(signature::Error::new()),
                };
                UnparsedPublicKey::new(scheme, point).verify(message, signature)
            }
        };
        verified.map_err(|_| signature::Error::new())
    }
}
