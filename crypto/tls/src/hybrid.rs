//! The key exchange X25519MLKEM768 of TLS 1.3: <https://datatracker.ietf.org/doc/draft-ietf-tls-ecdhe-mlkem/>.
//!
//! Each value is two parts without any framing. Despite the group's name, ML-KEM comes first:
//!
//! | Value | ML-KEM-768 | X25519 |
//! | --- | --- | --- |
//! | The client's share | Encapsulation key, 1,184 bytes | Public key, 32 bytes |
//! | The server's share | Ciphertext, 1,088 bytes | Public key, 32 bytes |
//! | The secret | 32 bytes | 32 bytes |
//!
//! A share is invalid if its length is wrong, if the encapsulation key fails the check of FIPS 203, section 7.2, or if
//! the X25519 secret is zero. `ml-kem` and `ring` make the last two checks, and rustls then sends `illegal_parameter`.

use ml_kem::{B32, Decapsulate as _, DecapsulationKey768, EncapsulationKey768, KeyExport as _, Seed, SharedKey};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::ffdhe_groups::FfdheGroup;
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};
use zeroize::{Zeroize, Zeroizing};

const X25519_SHARE_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
pub(crate) struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    /// The client's first step.
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let seed = random::<Seed>()?;
        let ml_kem = DecapsulationKey768::from_seed(*seed);
        let x25519 = X25519.start()?;
        let share = [ml_kem.encapsulation_key().to_bytes().as_slice(), x25519.pub_key()].concat();
        Ok(Box::new(ClientKeys { ml_kem, x25519, share }))
    }

    /// The server's only step.
    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (encapsulation_key, x25519_share) = split(client_share)?;
        let encapsulation_key = EncapsulationKey768::new(&encapsulation_key).map_err(|_| INVALID_SHARE)?;
        let x25519 = X25519.start_and_complete(x25519_share)?;
        // With fresh random bytes, this is the standard encapsulation. The variant that draws them itself would have to
        // panic if the system's generator failed.
        let randomness = random::<B32>()?;
        let (ciphertext, ml_kem_secret) = encapsulation_key.encapsulate_deterministic(&randomness);
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [ciphertext.as_slice(), &x25519.pub_key].concat(),
            secret: join_secrets(&Zeroizing::new(ml_kem_secret), &x25519.secret),
        })
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// The keys of a client that waits for the server's share. They serve one handshake.
struct ClientKeys {
    /// It is zeroed when dropped.
    ml_kem: DecapsulationKey768,
    x25519: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl ActiveKeyExchange for ClientKeys {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, x25519_share) = split(server_share)?;
        let x25519_secret = self.x25519.complete(x25519_share)?;
        // Decapsulation never fails. An altered ciphertext gives another secret, so the next record does not decrypt.
        let ml_kem_secret = Zeroizing::new(self.ml_kem.decapsulate(&ciphertext));
        Ok(join_secrets(&ml_kem_secret, &x25519_secret))
    }

    /// Makes rustls send the X25519 key as a share of its own too, for servers without the hybrid.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((self.x25519.group(), self.x25519.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        self.x25519.complete(server_share)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

/// Splits a share into its ML-KEM part and its X25519 part. `T` is an array, whose size decides the valid length.
fn split<'s, T: TryFrom<&'s [u8]>>(share: &'s [u8]) -> Result<(T, &'s [u8]), Error> {
    let (ml_kem, x25519) = share.split_last_chunk::<X25519_SHARE_BYTES>().ok_or(INVALID_SHARE)?;
    let ml_kem = T::try_from(ml_kem).map_err(|_| INVALID_SHARE)?;
    Ok((ml_kem, x25519))
}

/// `concat` allocates once, and the result owns that buffer and zeroes it when dropped.
fn join_secrets(ml_kem: &SharedKey, x25519: &SharedSecret) -> SharedSecret {
    SharedSecret::from([ml_kem.as_slice(), x25519.secret_bytes()].concat())
}

/// Returns an array of secret random bytes.
fn random<T: AsMut<[u8]> + Default + Zeroize>() -> Result<Zeroizing<T>, Error> {
    let mut bytes = Zeroizing::new(T::default());
    getrandom::fill(T::as_mut(&mut bytes)).map_err(|_| Error::FailedToGetRandomBytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const ENCAPSULATION_KEY_BYTES: usize = 1184;
    const CIPHERTEXT_BYTES: usize = 1088;

    fn start() -> Box<dyn ActiveKeyExchange> {
        X25519MlKem768.start().unwrap()
    }

    fn server_error(client_share: &[u8]) -> Option<Error> {
        X25519MlKem768.start_and_complete(client_share).err()
    }

    #[test]
    fn ml_kem_comes_first_in_the_shares_and_in_the_secret() {
        let ml_kem = DecapsulationKey768::from_seed([7; 64].into());
        let x25519 = X25519.start().unwrap();
        let client_share = [ml_kem.encapsulation_key().to_bytes().as_slice(), x25519.pub_key()].concat();

        let server = X25519MlKem768.start_and_complete(&client_share).unwrap();

        let (ciphertext, x25519_share) = server.pub_key.split_at(CIPHERTEXT_BYTES);
        let (first, second) = server.secret.secret_bytes().split_at(32);
        assert_eq!(first, ml_kem.decapsulate_slice(ciphertext).unwrap().as_slice());
        assert_eq!(second, x25519.complete(x25519_share).unwrap().secret_bytes());
    }

    #[test]
    fn both_sides_draw_new_ml_kem_secrets_for_each_handshake() {
        let [client, other] = [start(), start()];
        assert_ne!(client.pub_key()[..ENCAPSULATION_KEY_BYTES], other.pub_key()[..ENCAPSULATION_KEY_BYTES]);
        let [first, second] = [(); 2].map(|()| X25519MlKem768.start_and_complete(client.pub_key()).unwrap());
        assert_ne!(first.secret.secret_bytes()[..32], second.secret.secret_bytes()[..32]);
    }

    #[test]
    fn an_encapsulation_key_with_a_coefficient_beyond_the_modulus_is_refused() {
        for (coefficient, expected) in [(3328_u16, None), (3329, Some(INVALID_SHARE))] {
            let mut share = start().pub_key().to_vec();
            // A coefficient has 12 bits, so this also clears the low bits of the second one.
            share[..2].copy_from_slice(&coefficient.to_le_bytes());
            assert_eq!(server_error(&share), expected);
        }
    }

    #[test]
    fn an_x25519_key_of_small_order_is_refused() {
        let zero = [0; X25519_SHARE_BYTES];
        let client_share = [&start().pub_key()[..ENCAPSULATION_KEY_BYTES], &zero].concat();
        assert_eq!(server_error(&client_share), Some(INVALID_SHARE));
        let server_share = [[1; CIPHERTEXT_BYTES].as_slice(), &zero].concat();
        assert_eq!(start().complete(&server_share).err(), Some(INVALID_SHARE));
        assert_eq!(start().complete_hybrid_component(&zero).err(), Some(INVALID_SHARE));
    }

    /// Random bytes, most often of about the length of a share.
    fn shares() -> impl Strategy<Value = Vec<u8>> {
        let lengths = prop_oneof![0..2500_usize, 31..=33_usize, 1119..=1121_usize, 1215..=1217_usize];
        // Bytes below 13 make valid coefficients, which random ones hardly ever do.
        let bounds = prop_oneof![Just(12), Just(u8::MAX)];
        (lengths, bounds).prop_flat_map(|(length, max)| vec(0..=max, length))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(96))]

        #[test]
        fn no_share_panics_and_only_the_exact_length_is_accepted(share in shares()) {
            let outcomes = [
                (1216, server_error(&share)),
                (1120, start().complete(&share).err()),
                (32, start().complete_hybrid_component(&share).err()),
            ];
            for (length, error) in outcomes {
                prop_assert!(error == Some(INVALID_SHARE) || (error.is_none() && share.len() == length));
            }
        }
    }
}
