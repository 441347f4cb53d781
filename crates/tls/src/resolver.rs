//! Chooses the certificate for the name that a client asks for (SNI).

use crate::cache::Cache;
use crate::{Authority, Certificate, Provider};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rustls::SignatureScheme;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

#[derive(Debug)]
pub struct Resolver {
    /// The first matching certificate is used.
    pub certificates: Vec<Certificate>,
    pub fallback: Arc<CertifiedKey>,
    pub authority: Authority,
    pub provider: Provider,
    pub issued: Cache<String, Arc<CertifiedKey>>,
}

impl Resolver {
    /// `name` is in lower case.
    pub fn choose(&self, name: Option<&str>, schemes: &[SignatureScheme]) -> Arc<CertifiedKey> {
        let named = name.and_then(|name| self.find(name, schemes).or_else(|| self.issue(name)));
        named.unwrap_or_else(|| self.fallback.clone())
    }

    /// An exact name takes precedence over a wildcard.
    fn find(&self, name: &str, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let with = |fits: &dyn Fn(&String) -> bool| {
            let mut named = self
                .certificates
                .iter()
                .filter(|it| it.names.iter().any(fits));
            named.find(|it| it.chain.key.choose_scheme(schemes).is_some())
        };
        let found = with(&|own| own == name).or_else(|| {
            let (_, parent) = name.split_once('.')?;
            with(&|own| own.strip_prefix("*.") == Some(parent))
        });
        found.map(|it| it.chain.clone())
    }

    /// Clients refuse `*.mesh`, a wildcard for a top-level domain, so each service gets its own certificate.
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

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.choose(hello.server_name(), hello.signature_schemes()))
    }
}
