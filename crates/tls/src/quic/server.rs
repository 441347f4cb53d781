//! The server's side of a handshake.

use super::message::*;
use super::schedule::{KeySchedule, Suite};
use super::{Alert, HTTP3, HandshakeOutput};
use crate::Config;
use alloc::vec::Vec;
use rustls::SignatureScheme;
use rustls::crypto::SupportedKxGroup;
use sha2::{Digest, Sha256};

type Group = &'static dyn SupportedKxGroup;

#[derive(Default)]
pub enum State {
    Start,
    /// A HelloRetryRequest was sent. Holds the transcript and the chosen suite.
    SecondHello(Vec<u8>, Suite),
    Finished(KeySchedule),
    #[default]
    Done,
}

struct ClientHello<'a> {
    suite: Suite,
    extensions: Extensions<'a>,
}

impl State {
    pub fn on_message(
        self,
        config: &Config,
        parameters: &[u8],
        message: &[u8],
        progress: &mut HandshakeOutput,
    ) -> Result<Self, Alert> {
        let (mut hellos, chosen) = match self {
            Self::Start => (Vec::new(), None),
            Self::SecondHello(hellos, suite) => (hellos, Some(suite)),
            Self::Finished(mut schedule) => {
                schedule.check_finished(message)?;
                progress.is_complete = true;
                return Ok(Self::Done);
            }
            Self::Done => return Err(Alert::UNEXPECTED_MESSAGE),
        };

        let hello = ClientHello::parse(config, message)?;
        if chosen.is_some_and(|it| it != hello.suite) {
            return Err(Alert::ILLEGAL_PARAMETER);
        }
        let Some((group, share)) = hello.share(config)? else {
            return match chosen {
                None => hello.request_retry(config, message, progress),
                Some(_) => Err(Alert::ILLEGAL_PARAMETER),
            };
        };

        let exchange = group.start_and_complete(share);
        let exchange = exchange.map_err(|_| Alert::ILLEGAL_PARAMETER)?;
        let own_share = extension(exchange.group.into(), &exchange.pub_key);
        let server_hello = hello.server_hello(&config.provider.random.bytes(), &own_share);
        hellos.extend(message.iter().chain(&server_hello));
        progress.outgoing[0].extend(server_hello);

        let mut schedule =
            KeySchedule::new(hello.suite, false, &hellos, exchange.secret.secret_bytes());
        progress.handshake_keys = Some(schedule.handshake_keys());
        progress.outgoing[1] = hello.authenticate(config, parameters, &mut schedule)?;
        progress.application_keys = Some(schedule.application_keys());
        progress.peer_parameters = Some(hello.extensions.get(TRANSPORT_PARAMETERS)?.0.to_vec());
        Ok(Self::Finished(schedule))
    }
}

impl<'a> ClientHello<'a> {
    fn parse(config: &Config, message: &'a [u8]) -> Result<Self, Alert> {
        let mut body = Reader::body(message, CLIENT_HELLO)?;
        body.bytes(2 + 32)?;
        let session = body.vector(1)?;
        let suites = body.vector(2)?;
        let compression = body.vector(1)?;
        let extensions = body.extensions()?;

        let versions = extensions
            .get(SUPPORTED_VERSIONS)
            .map_err(|_| Alert::PROTOCOL_VERSION)?;
        if !versions.last_vector(1)?.as_chunks().0.contains(&TLS_1_3) {
            return Err(Alert::PROTOCOL_VERSION);
        }
        // QUIC has no compatibility mode (RFC 9001, 8.4).
        if !session.is_empty() || compression != [0] {
            return Err(Alert::ILLEGAL_PARAMETER);
        }

        let protocols = extensions
            .get(ALPN)
            .map_err(|_| Alert::NO_APPLICATION_PROTOCOL)?;
        let mut protocols = Reader::over(protocols.last_vector(2)?);
        while protocols
            .vector(1)
            .map_err(|_| Alert::NO_APPLICATION_PROTOCOL)?
            != HTTP3
        {}
        extensions.get(TRANSPORT_PARAMETERS)?;

        let mut own = config.provider.crypto.cipher_suites.iter();
        let suite = own.find(|own| parse_u16_list(suites).any(|it| it == u16::from(own.suite())));
        let suite = suite
            .and_then(|it| it.tls13())
            .ok_or(Alert::HANDSHAKE_FAILURE)?;
        Ok(Self { suite, extensions })
    }

    /// The client's key share for our most preferred group.
    fn share(&self, config: &Config) -> Result<Option<(Group, &'a [u8])>, Alert> {
        for group in &config.provider.crypto.kx_groups {
            let mut shares = Reader::over(self.extensions.get(KEY_SHARE)?.last_vector(2)?);
            while !shares.0.is_empty() {
                let name = shares.u16()?;
                let share = shares.vector(2)?;
                if name == u16::from(group.name()) {
                    return Ok(Some((*group, share)));
                }
            }
        }
        Ok(None)
    }

    /// Builds a HelloRetryRequest (RFC 8446, 4.1.4).
    fn request_retry(
        &self,
        config: &Config,
        hello: &[u8],
        progress: &mut HandshakeOutput,
    ) -> Result<State, Alert> {
        let offered = self.extensions.get(SUPPORTED_GROUPS)?.last_vector(2)?;
        let own = config.provider.crypto.kx_groups.iter();
        let mut own = own.map(|it| u16::from(it.name()));
        let group = own.find(|own| parse_u16_list(offered).any(|it| it == *own));
        let group = group.ok_or(Alert::HANDSHAKE_FAILURE)?.to_be_bytes();
        let request = self.server_hello(&Sha256::digest(b"HelloRetryRequest").into(), &group);
        let hash = self.suite.common.hash_provider.hash(hello);
        let mut hellos = message(MESSAGE_HASH, &[hash.as_ref()]);
        hellos.extend(&request);
        progress.outgoing[0].extend(request);
        Ok(State::SecondHello(hellos, self.suite))
    }

    fn server_hello(&self, random: &[u8; 32], share: &[u8]) -> Vec<u8> {
        let suite = u16::from(self.suite.common.suite).to_be_bytes();
        let extensions = length_prefixed(
            2,
            &[
                &extension(SUPPORTED_VERSIONS, &TLS_1_3),
                &extension(KEY_SHARE, share),
            ],
        );
        message(
            SERVER_HELLO,
            &[&TLS_1_2, random, &[0], &suite, &[0], &extensions],
        )
    }

    /// Builds the messages that the server sends at the Handshake encryption level.
    fn authenticate(
        &self,
        config: &Config,
        parameters: &[u8],
        schedule: &mut KeySchedule,
    ) -> Result<Vec<u8>, Alert> {
        let schemes = parse_u16_list(self.extensions.get(SIGNATURE_ALGORITHMS)?.last_vector(2)?);
        let schemes = schemes.filter(|it| is_handshake_scheme(*it));
        let schemes: Vec<_> = schemes.map(SignatureScheme::from).collect();
        let name = self.extensions.server_name().map(str::to_ascii_lowercase);
        let chain = config
            .resolver
            .choose_certificate(name.as_deref(), &schemes);
        let signer = chain
            .key
            .choose_scheme(&schemes)
            .ok_or(Alert::HANDSHAKE_FAILURE)?;

        let extensions = length_prefixed(
            2,
            &[
                &alpn_extension(),
                &extension(TRANSPORT_PARAMETERS, parameters),
            ],
        );
        let mut flight = message(ENCRYPTED_EXTENSIONS, &[&extensions]);

        let entries = chain
            .cert
            .iter()
            .flat_map(|it| [length_prefixed(3, &[it]), length_prefixed(2, &[])]);
        let entries: Vec<u8> = entries.flatten().collect();
        flight.extend(message(
            CERTIFICATE,
            &[&[0], &length_prefixed(3, &[&entries])],
        ));
        schedule.add_to_transcript(&flight);

        let signature = signer.sign(&schedule.content_to_sign());
        let signature = extension(
            signer.scheme().into(),
            &signature.map_err(|_| Alert::INTERNAL)?,
        );
        let verify = message(CERTIFICATE_VERIFY, &[&signature]);
        schedule.add_to_transcript(&verify);

        let finished = schedule.finished_message();
        schedule.add_to_transcript(&finished);
        Ok([flight, verify, finished].concat())
    }
}
