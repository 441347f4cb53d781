//! Turns files and a secret into a configuration for TLS. This runs in a job.

use super::IssueInputs;
use super::reader::{DIRECTORY, SECRET_FILE, TlsDirectory};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::parse_hex;
use rayos_tls::{Authority, Certificate, Config, Provider, Roots, TlsError};

const ROOTS_FILE: &str = "roots.pem";
/// Used when the client sends no server name, or an unknown one.
const DEFAULT_FILES: [&str; 2] = ["default.pem", "default.crt"];

pub struct BundleSources {
    pub provider: Provider,
    pub inputs: IssueInputs,
    pub unix_secs: u64,
    /// The authority's secret, if neither the cluster nor the disk has one.
    pub secret: [u8; 32],
    pub previous: Option<Arc<CertificateBundle>>,
}

/// The result of one load.
pub struct CertificateBundle {
    pub config: Arc<Config>,
    pub authority: Authority,
    /// Where the authority's secret comes from.
    pub origin: &'static str,
    pub secret: [u8; 32],
    pub files: BTreeMap<String, Certificate>,
    pub roots: Roots,
    pub problems: Vec<String>,
    pub inputs: IssueInputs,
    pub issued_unix_secs: u64,
}

/// The parsed contents of the directory.
#[derive(Default)]
struct Contents {
    secret: Option<[u8; 32]>,
    files: BTreeMap<String, Certificate>,
    roots: Option<Roots>,
    problems: Vec<String>,
}

impl CertificateBundle {
    pub fn new(sources: BundleSources, directory: TlsDirectory) -> Result<Self, TlsError> {
        let Contents {
            secret,
            files,
            roots,
            problems,
        } = Contents::parse(&directory, &sources);
        let (secret, origin) = match (sources.inputs.cluster_secret, secret) {
            (Some(secret), _) => (secret, "the cluster key"),
            (None, Some(secret)) => (secret, "tls/authority.secret"),
            (None, None) => (sources.secret, "memory; lost at reboot"),
        };
        let authority = match sources.previous.filter(|it| it.secret == secret) {
            Some(previous) => previous.authority.clone(),
            None => Authority::new(&secret)?,
        };
        let roots = roots.unwrap_or_else(Roots::public);
        let fallback = DEFAULT_FILES.iter().find_map(|name| files.get(*name));
        let config = Config::new(
            &sources.provider,
            &authority,
            &sources.inputs.names,
            files.values().cloned().collect(),
            fallback,
            roots.clone(),
        )?;
        Ok(Self {
            config: Arc::new(config),
            authority,
            origin,
            secret,
            files,
            roots,
            problems,
            inputs: sources.inputs,
            issued_unix_secs: sources.unix_secs,
        })
    }
}

impl Contents {
    fn parse(directory: &TlsDirectory, sources: &BundleSources) -> Self {
        let (mut own, previous) = (Self::default(), sources.previous.as_deref());
        if let Some(previous) = previous {
            (own.files, own.roots) = (previous.files.clone(), Some(previous.roots.clone()));
        }
        let found = match directory {
            Ok(found) => found,
            Err(why) => {
                own.problems.extend(
                    sources
                        .inputs
                        .has_disk
                        .then(|| format!("{DIRECTORY}: {why}")),
                );
                return own;
            }
        };
        own.files.retain(|name, _| found.contains_key(name));
        own.roots.take_if(|_| !found.contains_key(ROOTS_FILE));
        for (name, bytes) in found {
            let stem = name.rsplit_once('.').map_or("", |(stem, _)| stem);
            let key = found
                .get(&format!("{stem}.key"))
                .and_then(|it| it.as_deref().ok());
            let added = match bytes {
                Ok(bytes) => own.add_file(name, bytes, key.unwrap_or_default(), &sources.provider),
                Err(why) => Err(why.as_str()),
            };
            own.problems
                .extend(added.err().map(|why| format!("{DIRECTORY}/{name}: {why}")));
        }
        own
    }

    fn add_file(
        &mut self,
        name: &str,
        bytes: &[u8],
        key: &[u8],
        provider: &Provider,
    ) -> Result<(), &'static str> {
        match name {
            SECRET_FILE => {
                self.secret = Some(secret(bytes).ok_or("expected 64 hexadecimal digits")?)
            }
            ROOTS_FILE => {
                self.roots = Some(Roots::public().with_pem(bytes).map_err(TlsError::text)?)
            }
            _ if name.ends_with(".key") => {}
            _ => {
                let certificate = Certificate::from_pem(&[bytes, b"\n", key].concat(), provider);
                self.files
                    .insert(name.into(), certificate.map_err(TlsError::text)?);
            }
        }
        Ok(())
    }
}

fn secret(file: &[u8]) -> Option<[u8; 32]> {
    let digits = core::str::from_utf8(file).ok()?.trim();
    parse_hex(digits, &mut [0; 32])?.try_into().ok()
}
