//! A node's certificates and trusted roots, for each of its roles.
//!
//! A connection needs its `Config` only for the handshake, so replacing the `Config` breaks no connection.

pub use rayos_socket::stream::Alpn;

use crate::cache::Cache;
use crate::possession::ProofOfPossession;
use crate::resumption::{PeerTickets, TicketKey, Tickets};
use crate::{Authority, Certificate, Connection, Provider, TlsError, TrustedRoots};
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use rustls::client::{Resumption, UnbufferedClientConnection, WebPkiServerVerifier};
use rustls::pki_types::ServerName;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, ResolvesServerCert, UnbufferedServerConnection, WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SignatureScheme};

/// The role that this node has in a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Role {
    /// A server for outside clients. Only this role and `Client` accept TLS 1.2.
    Server(Alpn),
    /// A client. The server must have a certificate for this name or address.
    Client(Box<str>, Alpn),
    /// The server of a node-to-node connection. Both sides need a certificate from the node's own authority.
    NodeServer,
    NodeClient,
    /// An HTTP/1 server whose clients need a certificate of any issuer. The caller must check
    /// `Connection::client_fingerprint`.
    UserServer,
}

pub struct Config {
    /// The node's own certificate.
    pub identity: Certificate,
    pub(crate) provider: Provider,
    pub(crate) resolver: Arc<CertificateResolver>,
    /// Checks the certificates of servers.
    pub(crate) server_verifier: Arc<WebPkiServerVerifier>,
    server: ServerConfig,
    node_server: ServerConfig,
    user_server: ServerConfig,
    client: (ClientConfig, Arc<Tickets>),
    node_client: (ClientConfig, Arc<Tickets>),
}

/// Whether `name` is a valid DNS name or IP address.
pub fn is_valid_server_name(name: &str) -> bool {
    ServerName::try_from(name).is_ok()
}

impl Config {
    /// Creates a configuration that trusts all `authorities`. The first issues a certificate for the node's `names`.
    ///
    /// If no certificate matches the name that a client requests, the server presents `fallback`. Without a fallback,
    /// it presents the node's certificate.
    pub fn new(
        provider: &Provider,
        authorities: &[Authority],
        names: &[String],
        mut certificates: Vec<Certificate>,
        fallback: Option<&Certificate>,
        TrustedRoots(mut roots): TrustedRoots,
    ) -> Result<Self, TlsError> {
        let authority = authorities.first().ok_or(TlsError::Internal)?;
        let identity = authority.issue(names, provider)?;
        certificates.push(identity.clone());
        let resolver = Arc::new(CertificateResolver {
            certificates,
            fallback: fallback.unwrap_or(&identity).chain.clone(),
            authority: authority.clone(),
            provider: provider.clone(),
            issued: Cache::new(),
        });

        let mut own_root = RootCertStore::empty();
        for authority in authorities {
            own_root.add(authority.root.clone())?;
            roots.add(authority.root.clone())?;
        }
        let own_root = Arc::new(own_root);

        let nodes =
            WebPkiClientVerifier::builder_with_provider(own_root.clone(), provider.crypto.clone());
        let nodes = nodes.build().map_err(|_| TlsError::Internal)?;
        let own = Arc::new(SingleCertAndKey::from(identity.chain.clone()));

        let client = |provider: &Provider| {
            ClientConfig::builder_with_details(provider.crypto.clone(), provider.clock.clone())
                .with_safe_default_protocol_versions()
        };
        let node_client = client(provider)?
            .with_root_certificates(own_root)
            .with_client_cert_resolver(own.clone());

        let server_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.crypto.clone());
        let server_verifier = server_verifier.build().map_err(|_| TlsError::Internal)?;
        let client = client(&provider.with_tls12())?
            .with_webpki_verifier(server_verifier.clone())
            .with_no_client_auth();

        let users = ProofOfPossession(provider.crypto.signature_verification_algorithms);
        // Its clients trust only the authority, so it presents no imported certificate.
        let mut user_server = server(provider, Arc::new(users), own.clone())?;
        user_server.send_tls13_tickets = 0;

        Ok(Self {
            identity,
            server: server(
                &provider.with_tls12(),
                WebPkiClientVerifier::no_client_auth(),
                resolver.clone(),
            )?,
            provider: provider.clone(),
            resolver,
            server_verifier,
            node_server: server(provider, nodes, own)?,
            user_server,
            client: (client, Arc::new(Cache::new())),
            node_client: (node_client, Arc::new(Cache::new())),
        })
    }

    /// Creates a connection in the given role. For a client this is slow, because it generates a key share.
    pub fn new_connection(&self, role: &Role, peer: SocketAddr) -> Result<Connection, TlsError> {
        let accept = |config: &ServerConfig, alpn: Alpn| {
            let mut config = config.clone();
            config.alpn_protocols = alpn.names().iter().map(|&it| it.into()).collect();
            Ok(UnbufferedServerConnection::new(Arc::new(config))?.into())
        };
        let connect = |(config, tickets): &(ClientConfig, Arc<Tickets>), name: &str, alpn: Alpn| {
            let name = ServerName::try_from(name).map_err(|_| TlsError::WrongName)?;
            let mut config = config.clone();
            config.alpn_protocols = alpn.names().iter().map(|&it| it.into()).collect();
            config.enable_secret_extraction = true;
            config.resumption = Resumption::store(Arc::new(PeerTickets(peer, tickets.clone())));
            Ok(UnbufferedClientConnection::new(Arc::new(config), name.to_owned())?.into())
        };
        match role {
            Role::Server(alpn) => accept(&self.server, *alpn),
            Role::NodeServer => accept(&self.node_server, Alpn::None),
            Role::UserServer => accept(&self.user_server, Alpn::Http1),
            Role::Client(name, alpn) => connect(&self.client, name, *alpn),
            Role::NodeClient => connect(&self.node_client, &peer.ip().to_string(), Alpn::None),
        }
    }

    /// For tests only: creates a client for `localhost` that presents `certificate`.
    #[cfg(not(target_os = "none"))]
    pub fn client_with(&self, certificate: &Certificate) -> Result<Connection, TlsError> {
        let name = ServerName::try_from("localhost").map_err(|_| TlsError::WrongName)?;
        let mut config = self.node_client.0.clone();
        config.enable_secret_extraction = true;
        config.resumption = Resumption::disabled();
        config.client_auth_cert_resolver =
            Arc::new(SingleCertAndKey::from(certificate.chain.clone()));
        Ok(UnbufferedClientConnection::new(Arc::new(config), name)?.into())
    }
}

fn server(
    provider: &Provider,
    clients: Arc<dyn ClientCertVerifier>,
    certificates: Arc<dyn ResolvesServerCert>,
) -> Result<ServerConfig, TlsError> {
    let mut config =
        ServerConfig::builder_with_details(provider.crypto.clone(), provider.clock.clone())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(certificates);
    config.enable_secret_extraction = true;
    config.ignore_client_order = true;
    // Each role has its own ticket key; otherwise a ticket from a public port could bypass client authentication.
    config.ticketer = Arc::new(TicketKey::new(provider.random));
    config.send_tls13_tickets = 1;
    Ok(config)
}

#[derive(Debug)]
pub struct CertificateResolver {
    /// The certificates to choose from. Of equal matches, the first is used.
    pub certificates: Vec<Certificate>,
    pub fallback: Arc<CertifiedKey>,
    pub authority: Authority,
    pub provider: Provider,
    pub issued: Cache<String, Arc<CertifiedKey>>,
}

impl CertificateResolver {
    /// Chooses the certificate for `name`, which must be in lower case.
    pub fn choose_certificate(
        &self,
        name: Option<&str>,
        schemes: &[SignatureScheme],
    ) -> Arc<CertifiedKey> {
        let named = name.and_then(|name| self.find(name, schemes).or_else(|| self.issue(name)));
        named.unwrap_or_else(|| self.fallback.clone())
    }

    /// Finds a certificate for `name` that supports one of `schemes`. An exact name is preferred to a wildcard, and an
    /// expired certificate comes last.
    fn find(&self, name: &str, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let now = self.provider.unix_secs();
        let parent = name.split_once('.').map(|(_, parent)| parent);
        let is_exact = |it: &Certificate| it.names.iter().any(|own| own == name);
        let has_wildcard = |it: &Certificate| {
            let mut domains = it.names.iter().filter_map(|own| own.strip_prefix("*."));
            domains.any(|domain| Some(domain) == parent)
        };
        self.certificates
            .iter()
            .filter(|it| is_exact(it) || has_wildcard(it))
            .filter(|it| it.chain.key.choose_scheme(schemes).is_some())
            .min_by_key(|it| (it.expires_unix_secs < now, !is_exact(it)))
            .map(|it| it.chain.clone())
    }

    /// Issues a certificate for the mesh service `NAME.mesh`. Each service needs its own certificate, because clients
    /// reject the wildcard `*.mesh`.
    fn issue(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        name.strip_suffix(".mesh").filter(|it| !it.contains('.'))?;
        let name = String::from(name);
        let chain = match self.issued.take(&name) {
            Some(chain) => chain,
            None => {
                self.authority
                    .issue(core::slice::from_ref(&name), &self.provider)
                    .ok()?
                    .chain
            }
        };
        self.issued.put(name, chain.clone());
        Some(chain)
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.choose_certificate(hello.server_name(), hello.signature_schemes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_certificate_does_not_hide_its_successor() {
        let provider = Provider::new([0; 32]);
        let authority = Authority::new(b"secret").unwrap();
        provider.set_time(1_800_000_000);
        let old = authority
            .issue(&["www.web.test".into()], &provider)
            .unwrap();
        provider.set_time(old.expires_unix_secs);
        let new = authority.issue(&["*.web.test".into()], &provider).unwrap();
        let both = Vec::from([new.clone(), old.clone()]);
        let roots = TrustedRoots::mozilla();
        let config =
            Config::new(&provider, &[authority], &["node".into()], both, None, roots).unwrap();
        for (now, expected) in [
            (old.expires_unix_secs, &old),
            (old.expires_unix_secs + 1, &new),
        ] {
            provider.set_time(now);
            let found = config
                .resolver
                .find("www.web.test", &[SignatureScheme::ECDSA_NISTP256_SHA256]);
            assert!(Arc::ptr_eq(&found.unwrap(), &expected.chain));
        }
    }
}
