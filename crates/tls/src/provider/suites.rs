//! The cipher suites and record protection of TLS 1.3 (RFC 8446, 5.2).

use super::hash::{SHA256, SHA384};
use alloc::boxed::Box;
use alloc::sync::Arc;
use chacha20poly1305::ChaCha20Poly1305;
use core::marker::PhantomData;
use rayos_base::gcm::aead::consts::{U12, U16};
use rayos_base::gcm::aead::{AeadInOut, KeyInit};
use rayos_base::gcm::{Aes128Gcm, Aes256Gcm};
use rustls::crypto::CipherSuiteCommon;
use rustls::crypto::cipher::*;
use rustls::crypto::tls13::HkdfUsingHmac;
use rustls::{
    CipherSuite, ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion,
    SupportedCipherSuite, Tls13CipherSuite,
};

pub const TAG_BYTES: usize = 16;
/// Number of records after which an AES-GCM key is replaced (RFC 8446, 5.5). In TLS 1.2, the connection is closed.
pub(super) const GCM_RECORDS_MAX: u64 = 1 << 24;

macro_rules! suite {
    ($name:ident, $cipher:ty, $hash:ident, $records_max:expr) => {
        Tls13CipherSuite {
            common: CipherSuiteCommon {
                suite: CipherSuite::$name,
                hash_provider: &$hash,
                confidentiality_limit: $records_max,
            },
            hkdf_provider: &HkdfUsingHmac(&$hash),
            aead_alg: &Algorithm::<$cipher>(PhantomData),
            quic: None,
        }
    };
}

pub static CHACHA20: Tls13CipherSuite = suite!(
    TLS13_CHACHA20_POLY1305_SHA256,
    ChaCha20Poly1305,
    SHA256,
    u64::MAX
);
pub static AES_128: Tls13CipherSuite =
    suite!(TLS13_AES_128_GCM_SHA256, Aes128Gcm, SHA256, GCM_RECORDS_MAX);
static AES_256: Tls13CipherSuite =
    suite!(TLS13_AES_256_GCM_SHA384, Aes256Gcm, SHA384, GCM_RECORDS_MAX);

/// The cipher suites in order of preference where AES runs in software.
pub static ALL: [SupportedCipherSuite; 3] = [
    SupportedCipherSuite::Tls13(&CHACHA20),
    SupportedCipherSuite::Tls13(&AES_128),
    SupportedCipherSuite::Tls13(&AES_256),
];

pub(super) trait Cipher:
    AeadInOut<NonceSize = U12, TagSize = U16> + KeyInit + Send + Sync + 'static
{
    fn secrets(key: AeadKey, iv: Iv) -> ConnectionTrafficSecrets;
}

impl Cipher for ChaCha20Poly1305 {
    fn secrets(key: AeadKey, iv: Iv) -> ConnectionTrafficSecrets {
        ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv }
    }
}

impl Cipher for Aes128Gcm {
    fn secrets(key: AeadKey, iv: Iv) -> ConnectionTrafficSecrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv }
    }
}

impl Cipher for Aes256Gcm {
    fn secrets(key: AeadKey, iv: Iv) -> ConnectionTrafficSecrets {
        ConnectionTrafficSecrets::Aes256Gcm { key, iv }
    }
}

pub(super) fn new_cipher<C: Cipher>(key: &AeadKey) -> C {
    let Ok(cipher) = C::new_from_slice(key.as_ref()) else {
        unreachable!("rustls derives key_len bytes");
    };
    cipher
}

struct Algorithm<C>(PhantomData<C>);

/// The keys of one direction.
struct Keys<C>(C, Iv);

impl<C: Cipher> Keys<C> {
    fn new(key: &AeadKey, iv: Iv) -> Box<Self> {
        Box::new(Self(new_cipher(key), iv))
    }
}

impl<C: Cipher> Tls13AeadAlgorithm for Algorithm<C> {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Keys::<C>::new(&key, iv)
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Keys::<C>::new(&key, iv)
    }

    fn key_len(&self) -> usize {
        C::key_size()
    }

    fn extract_keys(
        &self,
        key: AeadKey,
        iv: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Ok(C::secrets(key, iv))
    }
}

impl<C: Cipher> MessageEncrypter for Keys<C> {
    fn encrypt(
        &mut self,
        message: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let length = self.encrypted_payload_len(message.payload.len());
        let mut payload = PrefixedPayload::with_capacity(length);
        payload.extend_from_chunks(&message.payload);
        payload.extend_from_slice(&message.typ.to_array());
        let tag = self.seal(payload.as_mut(), sequence);
        payload.extend_from_slice(&tag);
        Ok(OutboundOpaqueMessage::new(
            ContentType::ApplicationData,
            ProtocolVersion::TLSv1_2,
            payload,
        ))
    }

    fn encrypted_payload_len(&self, length: usize) -> usize {
        length + 1 + TAG_BYTES
    }
}

impl<C: Cipher> MessageDecrypter for Keys<C> {
    fn decrypt<'a>(
        &mut self,
        message: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        self.open(message, sequence)
    }
}

/// The keys of one direction, in a form that several cores can use at once.
pub trait RecordCipher: Send + Sync {
    /// Encrypts a record's content and type in place, and returns the tag.
    fn seal(&self, text: &mut [u8], sequence: u64) -> [u8; TAG_BYTES];

    /// Authenticates a record, decrypts it in place, and removes its padding.
    fn open<'a>(
        &self,
        message: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error>;
}

pub fn record_cipher(secrets: ConnectionTrafficSecrets) -> Result<Arc<dyn RecordCipher>, Error> {
    let cipher: Box<dyn RecordCipher> = match secrets {
        ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
            Keys::<ChaCha20Poly1305>::new(&key, iv)
        }
        ConnectionTrafficSecrets::Aes128Gcm { key, iv } => Keys::<Aes128Gcm>::new(&key, iv),
        ConnectionTrafficSecrets::Aes256Gcm { key, iv } => Keys::<Aes256Gcm>::new(&key, iv),
        _ => return Err(UnsupportedOperationError.into()),
    };
    Ok(cipher.into())
}

impl<C: Cipher> RecordCipher for Keys<C> {
    fn seal(&self, text: &mut [u8], sequence: u64) -> [u8; TAG_BYTES] {
        let nonce = Nonce::new(&self.1, sequence).0;
        let header = make_tls13_aad(text.len() + TAG_BYTES);
        let tag = self
            .0
            .encrypt_inout_detached(&nonce.into(), &header, text.into());
        let Ok(tag) = tag else {
            unreachable!("no record is too long for its cipher");
        };
        tag.0
    }

    fn open<'a>(
        &self,
        mut message: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let length = message.payload.len();
        let nonce = Nonce::new(&self.1, sequence).0;
        let header = make_tls13_aad(length);
        let parts = message.payload.split_last_chunk_mut::<TAG_BYTES>();
        let (text, tag) = parts.ok_or(Error::DecryptError)?;
        self.0
            .decrypt_inout_detached(&nonce.into(), &header, text.into(), &(*tag).into())
            .map_err(|_| Error::DecryptError)?;
        message.payload.truncate(length - TAG_BYTES);
        message.into_tls13_unpadded_message()
    }
}
