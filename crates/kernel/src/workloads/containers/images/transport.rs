//! Requests to a registry: its login, its redirects, and retries.
//!
//! A pull of a few images takes more than a hundred requests, to a registry, its token server and a CDN. At least one of
//! them is likely to fail, so a single failure must not fail the pull.
//!
//! Invariant: a token goes only to the origin that has asked for it, and the password only to the registry that the
//! user has named, or to that registry's token server.

use super::layers::POLL_INTERVAL;
use crate::clients::NetClients;
use crate::clients::commands::check_capability;
use crate::clients::download::{ServerFilter, check_fetch, stream_body};
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::Lookup;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::capability::Capability;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_dns::DnsError;
use rayos_http::virtual_hosts::HTTPS_PORT;
use rayos_http::websocket::encode_base64;
use rayos_http::{Fetch, FetchError, Url};
use rayos_tls::TlsError;

/// Some gateways redirect only Docker's clients to Docker Hub. They proxy for all others, which then share one quota.
const USER_AGENT: &str = "User-Agent: RayOS (compatible with Docker-Client)\r\n";
const TOKEN_ANSWER_BYTES_MAX: usize = 16 << 10;
/// How long a request may wait while the node's HTTP client is busy with other downloads. The time is long, because
/// Docker Compose pulls all images of a project at once.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);
/// A caching mirror is silent while it fetches the file itself.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// A request is given up after this many retries in a row that receive no new bytes, or after `TIMEOUTS_MAX` that time out.
const RETRIES_MAX: u32 = 6;
const TIMEOUTS_MAX: u32 = 2;
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// A server that asks for a longer pause fails the request at once.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// The registry and the host to which it redirects may each ask for a login, and a token may have expired.
const LOGINS_MAX: u32 = 3;
const RATE_LIMITED: &str = "the registry answered 429, too many requests; try again later, or log in with docker login or --login for a higher limit";

#[derive(Clone)]
pub(crate) struct RegistryTransport {
    subject: Subject,
    pub(super) filter: Option<ServerFilter>,
    /// The `Authorization` line of the requests to the registry. It is empty until there is a token.
    pub(super) authorization: String,
    /// The same for an origin to which the registry redirects.
    redirected_authorization: Option<(Url, String)>,
    /// The header line that carries the password, to be sent if the registry asks for one.
    pub(super) login: Option<String>,
    /// The HTTP status with which the last request was refused.
    pub refusal: Option<u16>,
    /// Counts the failed connections, so that each is followed by one to the host's next address.
    address_index: usize,
}

struct RegistryRequest<'a> {
    method: &'static str,
    url: &'a str,
    headers: &'a str,
    /// Whether a retry may ask only for the rest of the body. A tag's manifest may have changed meanwhile.
    is_resumable: bool,
}

#[derive(Default)]
struct Backoff {
    retry_count: u32,
    timeout_count: u32,
}

impl Backoff {
    /// Returns how long to wait before the request is repeated, or `None` if it must not be.
    fn next_pause(&mut self, fetch: &Fetch) -> Option<Duration> {
        let error = fetch.result()?.err()?;
        self.timeout_count += u32::from(error.is_timeout());
        if !is_transient(error)
            || self.retry_count == RETRIES_MAX
            || self.timeout_count > TIMEOUTS_MAX
        {
            return None;
        }

        let pause = FIRST_PAUSE.doubled(self.retry_count);
        self.retry_count += 1;
        match fetch.response_head().and_then(|it| it.retry_after) {
            Some(wanted) => (wanted <= RETRY_AFTER_MAX).then_some(wanted.max(pause)),
            None => Some(pause),
        }
    }
}

fn is_transient(error: FetchError) -> bool {
    match error {
        FetchError::BadStatus(status) => matches!(status, 408 | 429 | 500 | 502..=599),
        FetchError::Name(error) => {
            matches!(
                error,
                DnsError::ServersFailed | DnsError::TimedOut | DnsError::Full
            )
        }
        FetchError::NotConnected(reason) => {
            let lasting = [
                TlsError::NotTls,
                TlsError::UnknownAuthority,
                TlsError::WrongName,
                TlsError::Expired,
            ];
            error != FetchError::DENIED && lasting.iter().all(|it| it.text() != reason)
        }
        FetchError::ConnectionsFull
        | FetchError::Broken(_)
        | FetchError::TimedOut
        | FetchError::NotHttp => true,
        FetchError::TooManyRedirects | FetchError::BadRedirect(_) | FetchError::NotSaved => false,
    }
}

impl RegistryTransport {
    pub(super) const fn new(subject: Subject) -> Self {
        Self {
            subject,
            filter: None,
            authorization: String::new(),
            redirected_authorization: None,
            login: None,
            refusal: None,
            address_index: 0,
        }
    }

    /// Whether the server of an `https` URL speaks TLS. One on port 443 must, and is not asked.
    pub(super) async fn speaks_tls(
        &mut self,
        cx: &mut TaskContext,
        url: &str,
    ) -> Result<bool, Failure> {
        let mut url = self.check_url(cx, url)?;
        if url.port == HTTPS_PORT {
            return Ok(true);
        }

        url.path = "/v2/".into();
        let mut backoff = Backoff::default();
        loop {
            let ignore = async |_: &mut TaskContext, _: &[u8]| Ok(());
            let fetch = self.fetch(cx, "HEAD", url.clone(), "", 0, ignore).await?;
            match fetch.result() {
                Some(Err(FetchError::NotConnected(reason)))
                    if reason == TlsError::NotTls.text() =>
                {
                    return Ok(false);
                }
                Some(Ok(_) | Err(FetchError::BadStatus(_))) => return Ok(true),
                _ => {}
            }
            let Some(pause) = backoff.next_pause(&fetch) else {
                return check_fetch(&fetch).map(|()| true);
            };
            cx.sleep(pause).await;
        }
    }

    /// Returns the digest that the registry gives for a manifest, without downloading the manifest.
    pub(super) async fn head(
        &mut self,
        cx: &mut TaskContext,
        url: &str,
        headers: &str,
    ) -> Option<String> {
        let request = RegistryRequest {
            method: "HEAD",
            url,
            headers,
            is_resumable: false,
        };
        let ignore = async |_: &mut TaskContext, _, _: &[u8]| Ok(());
        let fetch = self.send(cx, &request, ignore).await.ok()?;
        Some(fetch.response_head()?.content_digest?.into())
    }

    /// Downloads a small file. Returns `None` if it is larger than `bytes_max`.
    pub(super) async fn get(
        &mut self,
        cx: &mut TaskContext,
        url: &str,
        headers: &str,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let request = RegistryRequest {
            method: "GET",
            url,
            headers,
            is_resumable: false,
        };
        let mut bytes = Vec::new();
        let store = async |_: &mut TaskContext, offset: u64, chunk: &[u8]| {
            bytes.truncate(offset as usize);
            bytes.extend_from_slice(chunk);
            if bytes.len() > bytes_max {
                return Err(Failure::from("the file is too large"));
            }
            Ok(())
        };
        let result = self.send(cx, &request, store).await;
        if bytes.len() > bytes_max {
            return Ok(None);
        }
        result.map(|_| Some(bytes))
    }

    /// Passes each byte of a file to `consume` once, however often its download breaks.
    pub(crate) async fn stream(
        &mut self,
        cx: &mut TaskContext,
        url: &str,
        mut consume: impl AsyncFnMut(&mut TaskContext, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let request = RegistryRequest {
            method: "GET",
            url,
            headers: "",
            is_resumable: true,
        };
        let forward = async |cx: &mut TaskContext, _, chunk: &[u8]| consume(cx, chunk).await;
        self.send(cx, &request, forward).await.map(drop)
    }

    fn check_url(&self, cx: &mut TaskContext, url: &str) -> Result<Url, Failure> {
        let allowed = cx.with(|kernel, _| check_capability(Capability::Net, self.subject, kernel));
        allowed.ok_or("fetching an image needs the capability NET; see cap list")?;
        Url::parse(url).map_err(|reason| Failure::malformed(format_args!("\"{url}\": {reason}")))
    }

    /// Repeats a request until it succeeds. `consume` gets each chunk of the body with its offset. An error of
    /// `consume`, such as a full disk, is not retried.
    async fn send(
        &mut self,
        cx: &mut TaskContext,
        request: &RegistryRequest<'_>,
        mut consume: impl AsyncFnMut(&mut TaskContext, u64, &[u8]) -> Result<(), Failure>,
    ) -> Result<Box<Fetch>, Failure> {
        let registry = self.check_url(cx, request.url)?;
        let mut url = registry.clone();
        let mut offset = 0;
        let mut backoff = Backoff::default();
        let mut login_count = 0;
        self.refusal = None;

        loop {
            let start = if request.is_resumable { offset } else { 0 };
            offset = start;
            let count = async |cx: &mut TaskContext, chunk: &[u8]| {
                consume(cx, offset, chunk).await?;
                offset += chunk.len() as u64;
                Ok(())
            };
            let headers = format!(
                "{}{}",
                self.authorization_for(&url, &registry),
                request.headers
            );
            let mut fetch = self
                .fetch(cx, request.method, url.clone(), &headers, start, count)
                .await?;
            if matches!(fetch.result(), Some(Ok(it)) if it.status != 206 || start > 0) {
                return Ok(fetch);
            }

            // Go on with the server that has failed, and not with the redirects that have led to it. After a long
            // download, though, the token and the redirect's signed URL may have expired.
            let server = fetch.url().clone();
            let was_redirected = !server.has_origin_of(&url);
            url = server.clone();
            if request.is_resumable && offset > start {
                url = registry.clone();
                backoff = Backoff::default();
                login_count = 0;
            }

            if let Some(challenge) = challenge_of(&fetch).filter(|_| login_count < LOGINS_MAX) {
                // A redirect to another origin drops the token. `url` is now that origin, so the next request has one.
                let has_token = !self.authorization_for(&server, &registry).is_empty();
                let outcome = if was_redirected && has_token {
                    LoginOutcome::Done
                } else {
                    self.log_in(cx, &server, &registry, &challenge).await?
                };
                match outcome {
                    LoginOutcome::Done => {
                        login_count += 1;
                        continue;
                    }
                    LoginOutcome::Unsupported => {}
                    LoginOutcome::Failed(failed) => fetch = failed,
                }
            }

            // The signed URL may also have expired during the pauses.
            let is_forbidden = matches!(fetch.result(), Some(Err(FetchError::BadStatus(403))));
            if is_forbidden
                && backoff.retry_count > 0
                && !was_redirected
                && !server.has_origin_of(&registry)
                && login_count < LOGINS_MAX
            {
                url = registry.clone();
                login_count += 1;
                continue;
            }

            let Some(pause) = backoff.next_pause(&fetch) else {
                return Err(self.failure_of(&fetch));
            };
            cx.sleep(pause).await;
        }
    }

    fn failure_of(&mut self, fetch: &Fetch) -> Failure {
        if let Some(Err(FetchError::BadStatus(status))) = fetch.result() {
            self.refusal = Some(status);
        }
        match check_fetch(fetch) {
            Err(failure) if self.refusal != Some(429) => failure,
            _ => RATE_LIMITED.into(),
        }
    }

    fn authorization_for(&self, url: &Url, registry: &Url) -> &str {
        match &self.redirected_authorization {
            _ if url.has_origin_of(registry) => &self.authorization,
            Some((origin, line)) if url.has_origin_of(origin) => line,
            _ => "",
        }
    }

    /// Sends one request, and follows its redirects.
    async fn fetch(
        &mut self,
        cx: &mut TaskContext,
        method: &'static str,
        url: Url,
        headers: &str,
        offset: u64,
        consume: impl AsyncFnMut(&mut TaskContext, &[u8]) -> Result<(), Failure>,
    ) -> Result<Box<Fetch>, Failure> {
        wait_for_turn(cx).await?;
        let fetch = cx.with(|cx, _| {
            let fetch = Fetch::new(cx.now(), url)
                .with_method(method)
                .with_headers(format!("{USER_AGENT}{headers}"))
                .with_response_timeout(RESPONSE_TIMEOUT)
                .with_address_index(self.address_index);
            Box::new(fetch)
        });

        let fetch = stream_body(cx, fetch, offset, self.filter, consume).await?;
        if let Some(Err(FetchError::NotConnected(_) | FetchError::TimedOut)) = fetch.result() {
            self.address_index += 1;
        }
        Ok(fetch)
    }

    /// Answers the `WWW-Authenticate` challenge of `server`, and keeps the result for the next requests.
    async fn log_in(
        &mut self,
        cx: &mut TaskContext,
        server: &Url,
        registry: &Url,
        challenge: &str,
    ) -> Result<LoginOutcome, Failure> {
        let is_registry = server.has_origin_of(registry);
        let login = self.login.clone().filter(|_| is_registry);
        let (scheme, parameters) = challenge.split_once(' ').unwrap_or((challenge, ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Ok(match login {
                Some(line) if line != self.authorization => {
                    self.authorization = line;
                    LoginOutcome::Done
                }
                _ => LoginOutcome::Unsupported,
            });
        }

        let Some(url) = token_url(parameters) else {
            return Ok(LoginOutcome::Unsupported);
        };
        if server.is_https && !url.is_https {
            return Err("the registry's token server does not use HTTPS".into());
        }

        let mut bytes = Vec::new();
        let append = async |_: &mut TaskContext, chunk: &[u8]| {
            bytes.extend_from_slice(chunk);
            if bytes.len() > TOKEN_ANSWER_BYTES_MAX {
                return Err(Failure::from("the token server's answer is too long"));
            }
            Ok(())
        };
        let fetch = self
            .fetch(cx, "GET", url, &login.unwrap_or_default(), 0, append)
            .await?;
        match fetch.result() {
            Some(Err(error @ FetchError::BadStatus(status))) if !is_transient(error) => {
                self.refusal = Some(status);
                return Err(format!(
                    "the token server answered {status}; check the image's name and --login"
                )
                .into());
            }
            Some(Err(_)) => return Ok(LoginOutcome::Failed(fetch)),
            _ => {}
        }

        let body = rayos_docker::json::parse(&bytes).unwrap_or_default();
        let token = body["token"].as_str().or(body["access_token"].as_str());
        let line = token.and_then(|it| bearer_header(it.as_bytes()));
        let line = line.ok_or("the token server sent no valid token")?;
        if is_registry {
            self.authorization = line;
        } else {
            self.redirected_authorization = Some((server.clone(), line));
        }
        Ok(LoginOutcome::Done)
    }
}

enum LoginOutcome {
    Done,
    Unsupported,
    /// This request to the token server has failed.
    Failed(Box<Fetch>),
}

fn challenge_of(fetch: &Fetch) -> Option<String> {
    let head = fetch.response_head().filter(|it| it.status == 401)?;
    head.challenge.map(String::from)
}

async fn wait_for_turn(cx: &mut TaskContext) -> Result<(), Failure> {
    let deadline = cx.with(|cx, _| cx.now() + QUEUE_TIMEOUT);
    while !cx.with(|cx, _| cx.get::<NetClients>().has_spare_fetch()) {
        if cx.with(|cx, _| cx.now()) >= deadline {
            return Err(NetClients::BUSY_MESSAGE.into());
        }
        cx.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Builds the `Authorization` header line for a bearer token.
pub fn bearer_header(token: &[u8]) -> Option<String> {
    let text = str::from_utf8(token).ok()?;
    let is_valid = token.iter().all(u8::is_ascii_graphic);
    is_valid.then(|| format!("Authorization: Bearer {text}\r\n"))
}

/// Builds the Basic `Authorization` header line for `USER:PASSWORD`.
pub fn basic_auth_header(login: &[u8]) -> Option<String> {
    let is_valid = login.contains(&b':');
    is_valid.then(|| format!("Authorization: Basic {}\r\n", encode_base64(login)))
}

/// Builds the token URL from parameters such as
/// `realm="https://a.example/token",service="a",scope="repository:b:pull"`.
pub fn token_url(parameters: &str) -> Option<Url> {
    let value = |name: &str| {
        let (_, rest) = parameters.split_once(&format!("{name}=\""))?;
        let (value, _) = rest.split_once('"')?;
        Some(value)
    };
    let mut url = String::from(value("realm").filter(|it| it.contains("://"))?);
    for name in ["service", "scope"] {
        let Some(value) = value(name) else {
            continue;
        };
        let separator = if url.contains('?') { '&' } else { '?' };
        url += &format!("{separator}{name}=");
        for byte in value.bytes() {
            if byte.is_ascii_alphanumeric() || b"-_.:/,".contains(&byte) {
                url.push(byte.into());
            } else {
                url += &format!("%{byte:02X}");
            }
        }
    }
    Url::parse(&url).ok()
}
