//! The client's side of a handshake.
//!
//! Sends a key share for every supported group, so no HelloRetryRequest is needed.

use super::message::*;
use super::schedule::KeySchedule;
use super::{Alert, HandshakeOutput};
use crate::{Config, TlsError};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::ActiveKeyExchange;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::time_provider::TimeProvider;

const BAD_CERTIFICATE: u8 = 42;

/// The client's handshake state, named after the next expected message.
#[derive(Default)]
pub enum State {
    Start,
    /// Holds our ClientHello and key shares.
    Hello(Vec<u8>, Vec<Box<dyn ActiveKeyExchange>>),
    Extensions(KeySchedule),
    /// Here and in the next two states, the flag says whether the server requested our certificate.
    Certificate(KeySchedule, bool),
    Verify(KeySchedule, bool, CertificateDer<'static>),
    Finished(KeySchedule, bool),
    #[default]
    Done,
}

pub fn send_client_hello(
    config: &Config,
    name: &str,
    parameters: &[u8],
    progress: &mut HandshakeOutput,
) -> Result<State, Alert> {
    let crypto = &config.provider.crypto;
    let shares: Result<Vec<_>, _> = crypto.kx_groups.iter().map(|it| it.start()).collect();
    let shares = shares.map_err(|_| Alert::INTERNAL)?;

    let public = shares
        .iter()
        .flat_map(|it| extension(it.group().into(), it.pub_key()));
    let schemes = crypto.signature_verification_algorithms.supported_schemes();
    let mut extensions = [
        extension(SUPPORTED_VERSIONS, &length_prefixed(1, &[&TLS_1_3])),
        extension(
            SUPPORTED_GROUPS,
            &list(shares.iter().map(|it| it.group().into())),
        ),
        extension(
            KEY_SHARE,
            &length_prefixed(2, &[&public.collect::<Vec<u8>>()]),
        ),
        extension(
            SIGNATURE_ALGORITHMS,
            &list(schemes.into_iter().map(u16::from)),
        ),
        alpn_extension(),
        extension(TRANSPORT_PARAMETERS, parameters),
    ]
    .concat();

    if let ServerName::DnsName(_) = server_name(name)? {
        let entry = length_prefixed(2, &[name.trim_end_matches('.').as_bytes()]);
        extensions.extend(extension(SERVER_NAME, &length_prefixed(2, &[&[0], &entry])));
    }

    let suites = list(crypto.cipher_suites.iter().map(|it| it.suite().into()));
    let random = config.provider.random.bytes::<32>();
    let extensions = length_prefixed(2, &[&extensions]);
    let hello = message(
        CLIENT_HELLO,
        &[&TLS_1_2, &random, &[0], &suites, &[1, 0], &extensions],
    );
    progress.outgoing[0].extend(&hello);
    Ok(State::Hello(hello, shares))
}

impl State {
    pub fn on_message(
        self,
        config: &Config,
        name: &str,
        received: &[u8],
        progress: &mut HandshakeOutput,
    ) -> Result<Self, Alert> {
        Ok(match self {
            Self::Hello(own, shares) => {
                let schedule = on_hello(config, &own, shares, received)?;
                progress.handshake_keys = Some(schedule.handshake_keys());
                Self::Extensions(schedule)
            }
            Self::Extensions(mut schedule) => {
                let extensions = Reader::body(received, ENCRYPTED_EXTENSIONS)?.extensions()?;
                let chosen = extensions
                    .get(ALPN)
                    .map_err(|_| Alert::NO_APPLICATION_PROTOCOL)?;
                if extension(ALPN, chosen.0) != alpn_extension() {
                    return Err(Alert::NO_APPLICATION_PROTOCOL);
                }
                progress.peer_parameters = Some(extensions.get(TRANSPORT_PARAMETERS)?.0.to_vec());
                schedule.add_to_transcript(received);
                Self::Certificate(schedule, false)
            }
            Self::Certificate(mut schedule, false) if received[0] == CERTIFICATE_REQUEST => {
                schedule.add_to_transcript(received);
                Self::Certificate(schedule, true)
            }
            Self::Certificate(mut schedule, wants_certificate) => {
                schedule.add_to_transcript(received);
                Self::Verify(
                    schedule,
                    wants_certificate,
                    check_chain(config, name, received)?,
                )
            }
            Self::Verify(mut schedule, wants_certificate, certificate) => {
                check_signature(config, &certificate, &schedule.content_to_sign(), received)?;
                schedule.add_to_transcript(received);
                Self::Finished(schedule, wants_certificate)
            }
            Self::Finished(mut schedule, wants_certificate) => {
                schedule.check_finished(received)?;
                progress.application_keys = Some(schedule.application_keys());
                if wants_certificate {
                    progress.outgoing[1] = message(CERTIFICATE, &[&[0], &length_prefixed(3, &[])]);
                    schedule.add_to_transcript(&progress.outgoing[1]);
                }
                progress.outgoing[1].extend(schedule.finished_message());
                progress.is_complete = true;
                Self::Done
            }
            Self::Start | Self::Done => return Err(Alert::UNEXPECTED_MESSAGE),
        })
    }
}

fn on_hello(
    config: &Config,
    own: &[u8],
    shares: Vec<Box<dyn ActiveKeyExchange>>,
    received: &[u8],
) -> Result<KeySchedule, Alert> {
    let mut body = Reader::body(received, SERVER_HELLO)?;
    body.bytes(2 + 32)?;
    let session = body.vector(1)?;
    let suite = body.u16()?;
    let compression = body.bytes(1)?;
    let extensions = body.extensions()?;

    if !extensions
        .get(SUPPORTED_VERSIONS)
        .is_ok_and(|it| it.0 == TLS_1_3)
    {
        return Err(Alert::PROTOCOL_VERSION);
    }

    let mut suites = config.provider.crypto.cipher_suites.iter();
    let suite = suites
        .find(|it| u16::from(it.suite()) == suite)
        .and_then(|it| it.tls13());
    let suite = suite.filter(|_| session.is_empty() && compression == [0]);

    let mut share = extensions.get(KEY_SHARE)?;
    let group = share.u16()?;
    let share = share.last_vector(2)?;
    let exchange = shares.into_iter().find(|it| u16::from(it.group()) == group);
    let shared = exchange.and_then(|it| it.complete(share).ok());
    let (suite, shared) = suite.zip(shared).ok_or(Alert::ILLEGAL_PARAMETER)?;

    Ok(KeySchedule::new(
        suite,
        true,
        &[own, received].concat(),
        shared.secret_bytes(),
    ))
}

/// Verifies the chain and returns the end-entity certificate.
fn check_chain(
    config: &Config,
    name: &str,
    received: &[u8],
) -> Result<CertificateDer<'static>, Alert> {
    let mut body = Reader::body(received, CERTIFICATE)?;
    body.vector(1)?;
    let mut entries = Reader::over(body.last_vector(3)?);
    let mut chain = Vec::new();
    while !entries.0.is_empty() {
        chain.push(CertificateDer::from(entries.vector(3)?));
        entries.vector(2)?;
    }
    let (first, others) = chain.split_first().ok_or(Alert::DECODE_ERROR)?;
    let now = config
        .provider
        .clock
        .current_time()
        .ok_or(Alert::INTERNAL)?;
    let verified =
        config
            .server_verifier
            .verify_server_cert(first, others, &server_name(name)?, &[], now);
    verified.map_err(|why| Alert(BAD_CERTIFICATE, why.into()))?;
    Ok(first.clone().into_owned())
}

fn check_signature(
    config: &Config,
    certificate: &CertificateDer<'_>,
    text: &[u8],
    received: &[u8],
) -> Result<(), Alert> {
    let mut body = Reader::body(received, CERTIFICATE_VERIFY)?;
    let scheme = body.u16()?;
    let signature = body.last_vector(2)?;
    let mut known = config
        .provider
        .crypto
        .signature_verification_algorithms
        .mapping
        .iter();
    let found = known.find(|(it, _)| u16::from(*it) == scheme && is_handshake_scheme(scheme));
    // A scheme may list several algorithms. Take the first, which uses the curve that the scheme names.
    let algorithm = found
        .and_then(|(_, it)| it.first())
        .ok_or(Alert::ILLEGAL_PARAMETER)?;
    let parsed = webpki::EndEntityCert::try_from(certificate);
    let verified = parsed.and_then(|it| it.verify_signature(*algorithm, text, signature));
    verified.map_err(|_| Alert::DECRYPT_ERROR)
}

fn server_name(name: &str) -> Result<ServerName<'_>, Alert> {
    ServerName::try_from(name).map_err(|_| Alert(BAD_CERTIFICATE, TlsError::WrongName))
}

fn list(numbers: impl Iterator<Item = u16>) -> Vec<u8> {
    length_prefixed(
        2,
        &[&numbers.flat_map(u16::to_be_bytes).collect::<Vec<u8>>()],
    )
}
