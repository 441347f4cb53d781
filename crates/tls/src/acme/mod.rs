//! An ACME client for one order, with http-01 or dns-01 (RFC 8555).
//!
//! The caller fetches the directory, passes each response to [`AcmeOrder::on_response`], and does what that returns.
//!
//! Invariant: an order ends after `REQUESTS_MAX` requests, whatever the server answers.

mod acme_dns;
mod jws;
#[cfg(test)]
mod tests;

pub use acme_dns::AcmeDnsAccount;

use crate::authority::signing_request;
use crate::{Certificate, Provider, TlsError};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use jws::{AccountKey, base64url};
use rayos_base::digest::sha256;
use rayos_base::failure::Failure;
use rayos_base::time::Duration;
use serde_json::{Value, json};

/// The path below which the server fetches a challenge's token (8.3).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
const REQUESTS_MAX: usize = 200;
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(30);
const TOKEN_BYTES_MAX: usize = 256;
const DETAIL_CHARS_MAX: usize = 240;

#[derive(Clone, Copy)]
pub enum ChallengeType {
    Http01,
    Dns01,
}

impl ChallengeType {
    const fn name(self) -> &'static str {
        match self {
            Self::Http01 => "http-01",
            Self::Dns01 => "dns-01",
        }
    }
}

#[derive(PartialEq, Eq, Debug)]
pub enum ChallengeProof {
    /// The text to serve by HTTP. Its part before the dot is the token.
    KeyAuthorization(String),
    TxtRecord {
        name: String,
        text: String,
    },
}

#[derive(Default)]
pub struct AcmeResponse {
    pub status: u16,
    pub nonce: Option<String>,
    pub location: Option<String>,
    pub retry_after: Option<Duration>,
    pub body: Vec<u8>,
}

#[derive(Default)]
pub struct AcmeRequest {
    pub url: String,
    /// The body of a POST, of type `application/jose+json`; `None` for a GET.
    pub body: Option<String>,
    /// The proof to publish before sending the request.
    pub proof: Option<ChallengeProof>,
    /// How long to wait before sending.
    pub delay: Duration,
}

pub enum AcmeStep {
    Send(AcmeRequest),
    /// The order is complete. `pem` holds the private key and the chain.
    Issued {
        pem: String,
        expires_unix_secs: u64,
    },
}

/// The resource that the next response describes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Directory,
    Nonce,
    Account,
    NewOrder,
    Authorization,
    Challenge,
    Order,
    Certificate,
}

pub struct AcmeOrder {
    provider: Provider,
    names: Vec<String>,
    challenge_type: ChallengeType,
    account: AccountKey,
    stage: Stage,
    requests: usize,
    nonce: String,
    /// The URL and payload of the last POST, which is repeated if the server rejects its nonce (6.5).
    last_post: (String, String),
    directory: Value,
    order_url: String,
    /// The URLs of the authorizations that are not valid yet. The last one is in progress.
    authorizations: Vec<String>,
    has_answered_challenge: bool,
    key_pem: String,
}

impl AcmeOrder {
    /// Starts an order. The same `account_secret` leads to the same account.
    pub fn new(
        provider: Provider,
        account_secret: [u8; 32],
        names: Vec<String>,
        challenge_type: ChallengeType,
    ) -> Self {
        Self {
            provider,
            names,
            challenge_type,
            account: AccountKey::new(account_secret),
            stage: Stage::Directory,
            requests: 0,
            nonce: String::new(),
            last_post: Default::default(),
            directory: Value::Null,
            order_url: String::new(),
            authorizations: Vec::new(),
            has_answered_challenge: false,
            key_pem: String::new(),
        }
    }

    /// Handles an untrusted response. This is slow, because it signs the next request.
    pub fn on_response(&mut self, response: AcmeResponse) -> Result<AcmeStep, Failure> {
        self.requests += 1;
        if self.requests >= REQUESTS_MAX {
            return Err("the server did not complete the order".into());
        }

        self.nonce = response.nonce.unwrap_or_default();
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let location = response
            .location
            .ok_or("the server's response has no Location");
        let delay = response
            .retry_after
            .unwrap_or_default()
            .clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);

        let request = match self.stage {
            _ if body["type"] == "urn:ietf:params:acme:error:badNonce" => self.sign_last_post()?,
            _ if !(200..300).contains(&response.status) => {
                return Err(problem(&format!("status {}", response.status), &body));
            }
            Stage::Directory => {
                self.stage = Stage::Nonce;
                self.directory = body;
                AcmeRequest {
                    url: field(&self.directory, "newNonce")?,
                    ..AcmeRequest::default()
                }
            }
            Stage::Nonce => self.post(
                Stage::Account,
                field(&self.directory, "newAccount")?,
                r#"{"termsOfServiceAgreed":true}"#,
            )?,
            Stage::Account => {
                self.account.url = Some(location?);
                let identifiers = Value::from_iter(
                    self.names
                        .iter()
                        .map(|it| json!({"type": "dns", "value": it})),
                );
                self.post(
                    Stage::NewOrder,
                    field(&self.directory, "newOrder")?,
                    &format!(r#"{{"identifiers":{identifiers}}}"#),
                )?
            }
            Stage::NewOrder => {
                self.order_url = location?;
                self.authorizations = items(&body["authorizations"])
                    .filter_map(Value::as_str)
                    .map(String::from)
                    .collect();
                self.poll(Duration::ZERO)?
            }
            Stage::Authorization => self.on_authorization(&body, delay)?,
            Stage::Challenge => self.poll(delay)?,
            Stage::Order => self.on_order(&body, delay)?,
            Stage::Certificate => return self.on_certificate(&response.body),
        };
        Ok(AcmeStep::Send(request))
    }

    fn on_authorization(&mut self, body: &Value, delay: Duration) -> Result<AcmeRequest, Failure> {
        let wanted = self.challenge_type.name();
        let challenge = items(&body["challenges"]).find(|it| it["type"] == wanted);
        let challenge = challenge.ok_or_else(|| format!("the server offers no {wanted} challenge"));

        match body["status"].as_str() {
            Some("valid") => {
                self.authorizations.pop();
                self.has_answered_challenge = false;
                self.poll(Duration::ZERO)
            }
            Some("pending") if self.has_answered_challenge => self.poll(delay),
            Some("pending") => {
                let challenge = challenge?;
                let token = field(challenge, "token")?;
                let is_base64url = token
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
                if !is_base64url || token.len() > TOKEN_BYTES_MAX {
                    return Err("the server's challenge has an invalid token".into());
                }

                self.has_answered_challenge = true;
                let key_authorization = format!("{token}.{}", self.account.thumbprint());
                let proof = match self.challenge_type {
                    ChallengeType::Http01 => ChallengeProof::KeyAuthorization(key_authorization),
                    ChallengeType::Dns01 => self.txt_record(body, &key_authorization)?,
                };
                Ok(AcmeRequest {
                    proof: Some(proof),
                    ..self.post(Stage::Challenge, field(challenge, "url")?, "{}")?
                })
            }
            _ => Err(problem("the challenge failed", &challenge?["error"])),
        }
    }

    /// Computes the record for a dns-01 challenge (8.4). A wildcard's authorization names its parent (7.1.4).
    fn txt_record(
        &self,
        authorization: &Value,
        key_authorization: &str,
    ) -> Result<ChallengeProof, Failure> {
        let name = field(&authorization["identifier"], "value")?;
        if !self.names.iter().any(|it| without_wildcard(it) == name) {
            return Err("the server's challenge is for a name that was not ordered".into());
        }
        Ok(ChallengeProof::TxtRecord {
            name: format!("_acme-challenge.{name}"),
            text: base64url(&sha256(&[key_authorization.as_bytes()])),
        })
    }

    fn on_order(&mut self, body: &Value, delay: Duration) -> Result<AcmeRequest, Failure> {
        match body["status"].as_str() {
            Some("ready") if self.key_pem.is_empty() => {
                let request;
                (request, self.key_pem) =
                    signing_request(&self.names, &self.provider).map_err(TlsError::text)?;
                self.post(
                    Stage::Order,
                    field(body, "finalize")?,
                    &format!(r#"{{"csr":"{}"}}"#, base64url(&request)),
                )
            }
            Some("pending" | "ready" | "processing") => self.poll(delay),
            Some("valid") => self.post(Stage::Certificate, field(body, "certificate")?, ""),
            _ => Err(problem("the order failed", &body["error"])),
        }
    }

    fn on_certificate(&self, chain: &[u8]) -> Result<AcmeStep, Failure> {
        // Only certificates are taken, so that the server cannot replace the key (11.4).
        let pem = crate::certificates_pem(chain).map_err(TlsError::text)? + &self.key_pem;
        let Certificate {
            names,
            expires_unix_secs,
            ..
        } = Certificate::from_pem(pem.as_bytes(), &self.provider).map_err(TlsError::text)?;
        if self.names.iter().all(|it| names.contains(it)) {
            Ok(AcmeStep::Issued {
                pem,
                expires_unix_secs,
            })
        } else {
            Err(TlsError::WrongName.text().into())
        }
    }

    /// Reads the authorization that is in progress, or else the order.
    fn poll(&mut self, delay: Duration) -> Result<AcmeRequest, Failure> {
        let (stage, url) = self
            .authorizations
            .last()
            .map_or((Stage::Order, &self.order_url), |it| {
                (Stage::Authorization, it)
            });
        Ok(AcmeRequest {
            delay,
            ..self.post(stage, url.clone(), "")?
        })
    }

    /// An empty payload reads a resource (6.3).
    fn post(&mut self, stage: Stage, url: String, payload: &str) -> Result<AcmeRequest, Failure> {
        self.stage = stage;
        self.last_post = (url, payload.into());
        self.sign_last_post()
    }

    fn sign_last_post(&self) -> Result<AcmeRequest, Failure> {
        let (url, payload) = &self.last_post;
        let body = self
            .account
            .sign(url, &self.nonce, payload)
            .ok_or(TlsError::Internal.text())?;
        Ok(AcmeRequest {
            url: url.clone(),
            body: Some(body),
            ..AcmeRequest::default()
        })
    }
}

pub fn without_wildcard(name: &str) -> &str {
    name.trim_prefix("*.")
}

fn field(object: &Value, name: &str) -> Result<String, Failure> {
    let text = object[name].as_str().map(String::from);
    text.ok_or_else(|| format_args!("the server's response has no \"{name}\"").into())
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Describes a problem document (6.7) in a way that is safe for terminals.
fn problem(summary: &str, document: &Value) -> Failure {
    let detail = document["detail"].as_str().unwrap_or("no details").chars();
    let detail = String::from_iter(detail.filter(|it| !it.is_control()).take(DETAIL_CHARS_MAX));
    format_args!("{summary}: {detail}").into()
}
