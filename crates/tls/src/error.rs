//! Errors of TLS connections and certificates.

use rustls::{AlertDescription as Alert, CertificateError, Error, PeerIncompatible};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsError {
    NotTls,
    OldVersion,
    Incompatible,
    Protocol,
    Damaged,
    UnknownAuthority,
    WrongName,
    Expired,
    NotYetValid,
    BadCertificate,
    NoPeerCertificate,
    CertificateRejected,
    Alert,
    NoCertificate,
    NoKey,
    UnsupportedKey,
    WrongKey,
    Internal,
}

impl TlsError {
    pub const fn text(self) -> &'static str {
        match self {
            Self::NotTls => "the peer does not speak TLS",
            Self::OldVersion => "the peer's version of TLS is too old",
            Self::Incompatible => "no common TLS algorithm or protocol",
            Self::Protocol => "TLS protocol error",
            Self::Damaged => "a TLS record failed to decrypt",
            Self::UnknownAuthority => "certificate signed by an unknown authority",
            Self::WrongName => "certificate is not valid for this name",
            Self::Expired => "certificate has expired",
            Self::NotYetValid => "certificate is not valid yet; check the clock",
            Self::BadCertificate => "invalid certificate",
            Self::NoPeerCertificate => "the peer sent no certificate",
            Self::CertificateRejected => "the peer rejected our certificate",
            Self::Alert => "the peer sent a fatal TLS alert",
            Self::NoCertificate => "no certificate in PEM format",
            Self::NoKey => "no unencrypted private key in PEM format",
            Self::UnsupportedKey => {
                "the key is not P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits"
            }
            Self::WrongKey => "the key does not match the first certificate",
            Self::Internal => "internal TLS error",
        }
    }
}

impl From<Error> for TlsError {
    fn from(error: Error) -> Self {
        match error {
            Error::InvalidCertificate(why) => match why {
                CertificateError::UnknownIssuer => Self::UnknownAuthority,
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. } => Self::WrongName,
                CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                    Self::Expired
                }
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                    Self::NotYetValid
                }
                _ => Self::BadCertificate,
            },
            Error::AlertReceived(alert) => match alert {
                Alert::ProtocolVersion => Self::OldVersion,
                Alert::HandshakeFailure | Alert::NoApplicationProtocol => Self::Incompatible,
                Alert::UnknownCA
                | Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRequired
                | Alert::CertificateUnknown => Self::CertificateRejected,
                _ => Self::Alert,
            },
            Error::PeerIncompatible(
                PeerIncompatible::SupportedVersionsExtensionRequired
                | PeerIncompatible::Tls12NotOffered
                | PeerIncompatible::Tls12NotOfferedOrEnabled
                | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
            ) => Self::OldVersion,
            Error::PeerIncompatible(_) | Error::NoApplicationProtocol => Self::Incompatible,
            Error::NoCertificatesPresented => Self::NoPeerCertificate,
            Error::DecryptError => Self::Damaged,
            Error::InconsistentKeys(_) => Self::WrongKey,
            Error::General(_) => Self::Internal,
            _ => Self::Protocol,
        }
    }
}
