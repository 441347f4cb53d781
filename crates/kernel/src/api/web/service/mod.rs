//! The API service: checks requests and dispatches commands to workers.
//!
//! Limits: `API_WORKERS_MAX` commands at a time, of which a user gets a share; more requests wait for a worker.

pub(super) mod terminal;

use self::terminal::{FIRST_TERMINAL_JOB, WebTerminals};
use super::METRICS_PORT;
use super::credentials::{ApiAccess, ApiAuthError, Credentials};
use super::line::{self, ApiCommandLine, ApiQuery};
use super::live::LiveViews;
use super::openapi;
use super::origin::{self, OriginError};
use super::route::{self, ApiRoute};
use super::worker::{ApiWorker, WorkerOutcome};
use crate::api::web::limits::{API_DENIALS_MAX, API_WORKERS_MAX};
use crate::certificates::Certificates;
use crate::cmdline::HostNames;
use crate::subsystem::{self, CommandCatalog, OCTET_STREAM, SharedPipe};
use crate::workloads::containers::{
    Containers, IMAGE_TIMEOUT, MANIFEST_MEDIA_TYPE, SECRET_BYTES_MAX,
};
use crate::workloads::volumes::directory::client::PROJECTS_PATH;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::caller::Caller;
use rayos_base::console::Console;
use rayos_base::fixed::Queue;
use rayos_base::metric::Usage;
use rayos_base::offenders::client_prefix;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_base::token::Token;
use rayos_base::verdict::Verdict;
use rayos_http::{
    ApiCounters, Framing, HttpAction, HttpJobId, HttpRequest, HttpResponse, HttpService,
    JSON_CONTENT_TYPE, JobResponse, JobResponseHead, Method, NO_STORE_HEADERS, StatusCode,
};
use rayos_socket::fairness::ClientKey;
use rayos_socket::stream::StreamId;

const NO_TOKEN: &str = "no token is set; boot with token=SECRET on the command line to allow this";
const TOKEN_MISSING: &str = "token required; send the header Authorization: Bearer TOKEN";
const TOKEN_WRONG: &str = "wrong token";
const RATE_LIMITED: &str = "wrong token, after many others from this address";
const FOREIGN_HOST: &str =
    "unknown host name; add a mesh route for it, use an address, or boot with hosts=NAME";
const FOREIGN_ORIGIN: &str =
    "request from a page of another site; boot with hosts=NAME if it is a reverse proxy";
const CHALLENGE_HEADERS: &str = concat!(
    "WWW-Authenticate: Bearer realm=\"rayos\"\r\n",
    "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n"
);
const ONLY_METRICS: &str = "this port serves only /metrics; everything else is at port 80";
const LIVE_VIEWS_FULL: &str =
    "all live views are taken; use /api/v1/observe/history, or try again later";
const EVENTS: &str = "text/event-stream";
/// The lowest job id used for live views. Lower ids belong to workers.
const FIRST_WATCHER: HttpJobId = API_WORKERS_MAX;
const TIMED_OUT: &[u8] = b"{\"command\":\"\",\"ok\":false,\"error\":\"the command timed out\"}\n";
const UPLOAD_STALLED: &[u8] =
    b"{\"command\":\"\",\"ok\":false,\"error\":\"no data of the file arrived for 60 s\"}\n";

const NO_FILE: &str = "no file came with the request; use curl -T FILE";
const INPUT_BYTES_MAX: usize = 32 << 20;
const INPUT_TOO_LONG: &str =
    "the file is larger than 32 MiB, or than 1/8 of the node's memory; use scp";
const NO_MEMORY: &str = "no memory for the file; try again later";
const SECRET_TOO_LONG: &str = "the secret is larger than 4 KiB";

/// The action for a request. It is an `Err` if the request is rejected or must wait.
pub(super) type ApiResult = Result<HttpAction, HttpAction>;

const fn reject(status: StatusCode, message: &'static str) -> HttpAction {
    HttpAction::Response(HttpResponse::error(status, message))
}

impl From<line::ApiLineError> for HttpAction {
    fn from(error: line::ApiLineError) -> Self {
        reject(StatusCode::BAD_REQUEST, error.message())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UploadKind {
    Image,
    Secret,
    /// The standard input of any command.
    Input,
}

#[derive(Default)]
pub struct Api {
    pub(super) credentials: Credentials,
    /// Host names under which reverse proxies serve the web page.
    hosts: HostNames,
    /// The name that the node has in multicast DNS.
    pub local_name: Option<alloc::string::String>,
    /// The time at which to retry a request that token throttling has delayed.
    retry_at: Option<Instant>,
    /// Routes registered by subsystems.
    pages: Vec<&'static subsystem::CommandRoute>,
    pub(super) catalog: Option<CommandCatalog>,
    pub(super) workers: Vec<ApiWorker>,
    pub live: LiveViews,
    terminals: WebTerminals,
    high_water: usize,
    counters: ApiCounters,
    /// Maximum size of an uploaded image.
    pub file_bytes_max: usize,
    /// Whether a client with the token is authorised to store images.
    pub may_store_images: bool,
    /// Denied requests that have not been audited yet.
    denials: Queue<(IpAddr, ApiAuthError), API_DENIALS_MAX>,
    denials_lost: u64,
}

impl Api {
    /// Creates the service, allocating all workers up front.
    pub fn new(
        token: Option<Token>,
        is_open: bool,
        hosts: HostNames,
        pages: Vec<&'static subsystem::CommandRoute>,
    ) -> Self {
        let mut workers = Vec::with_capacity(API_WORKERS_MAX);
        workers.resize_with(API_WORKERS_MAX, ApiWorker::new);
        Self {
            credentials: Credentials::new(token, is_open),
            hosts,
            pages,
            workers,
            ..Self::default()
        }
    }

    /// Returns the console of a worker's session, or `None` if the session must be reset first.
    pub fn console(&mut self, worker: usize) -> Option<&mut dyn Console> {
        let worker = self.workers.get_mut(worker)?;
        if worker.is_resetting() {
            None
        } else {
            Some(worker)
        }
    }

    /// The caller of the worker's next command.
    pub fn caller(&self, worker: usize) -> Caller {
        let worker = self.workers.get(worker);
        worker.map_or(Caller::read_only(Subject::Anonymous), ApiWorker::caller)
    }

    /// The standard input of the worker's next command.
    pub(crate) fn stdin(&self, worker: usize) -> Option<SharedPipe> {
        self.workers.get(worker)?.upload.clone()
    }

    /// Called once the worker's session has reset.
    pub fn on_session_reset(&mut self, worker: usize) {
        if let Some(worker) = self.workers.get_mut(worker)
            && worker.is_resetting()
        {
            worker.on_reset();
        }
    }

    /// Ends commands that take too long.
    pub fn on_time(&mut self, now: Instant) {
        self.retry_at = self.retry_at.filter(|at| now < *at);
        for worker in &mut self.workers {
            let (end, error) = if worker.is_receiving() {
                (WorkerOutcome::UploadStalled, UPLOAD_STALLED)
            } else {
                (WorkerOutcome::TimedOut, TIMED_OUT)
            };
            self.counters.timed_out += u64::from(worker.on_time(now, end, error));
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let workers = self.workers.iter();
        let deadlines = workers.filter_map(|worker| worker.next_deadline(now));
        let terminals = self.terminals.next_deadline(now);
        deadlines.chain(self.retry_at).chain(terminals).min()
    }

    pub const fn counters(&self) -> ApiCounters {
        ApiCounters {
            slow_watchers: self.live.too_slow,
            ..self.counters
        }
    }

    /// Takes the next denied request, with its source address.
    pub fn take_denial(&mut self) -> Option<(IpAddr, ApiAuthError)> {
        self.denials.pop()
    }

    pub fn has_token(&self) -> bool {
        self.credentials.has_token()
    }

    pub fn busy_worker_count(&self) -> usize {
        self.workers
            .iter()
            .filter(|worker| worker.is_busy())
            .count()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(
            &usage!(API_WORKERS_MAX, used: self.busy_worker_count(), high_water: self.high_water),
        );
        visit(&self.live.usage());
        visit(&self.terminals.usage());
        visit(&self.credentials.offenders.usage());
        visit(&usage!(API_DENIALS_MAX, used: self.denials.len(), refused: self.denials_lost));
    }

    /// Whether a denied caller could still authenticate with a token.
    fn would_token_help(&self, subject: Subject) -> bool {
        subject == Subject::Anonymous && self.has_token()
    }

    fn check_origin(&mut self, request: &HttpRequest<'_>) -> Result<(), HttpResponse> {
        origin::check(request, &self.hosts, self.local_name.as_deref()).map_err(|foreign| {
            self.counters.cross_origin += 1;
            match foreign {
                OriginError::Host => HttpResponse::error(StatusCode::MISDIRECTED, FOREIGN_HOST),
                OriginError::Origin => HttpResponse::error(StatusCode::FORBIDDEN, FOREIGN_ORIGIN),
            }
        })
    }

    fn check_credentials(
        &mut self,
        now: Instant,
        request: &HttpRequest<'_>,
        access: ApiAccess,
    ) -> Result<Caller, HttpAction> {
        let presented = request.head.authorization;
        if let Some(at) = self
            .credentials
            .throttled_until(now, request.peer, presented)
        {
            self.retry_at = Some(self.retry_at.map_or(at, |other| other.min(at)));
            return Err(HttpAction::Wait);
        }
        let result = self
            .credentials
            .authenticate(now, request.peer, presented, access);
        result.map_err(|denied| {
            // Group related addresses, so that a client with many addresses cannot flood the audit trail.
            if self
                .denials
                .push((client_prefix(request.peer), denied))
                .is_err()
            {
                self.denials_lost += 1;
            }
            HttpAction::Response(self.denial_response(denied))
        })
    }

    fn denial_response(&mut self, denied: ApiAuthError) -> HttpResponse {
        let counter = match denied {
            ApiAuthError::NoToken | ApiAuthError::Missing => &mut self.counters.without_token,
            ApiAuthError::Wrong => &mut self.counters.wrong_token,
            ApiAuthError::RateLimited => &mut self.counters.rate_limited,
        };
        *counter += 1;
        match denied {
            ApiAuthError::NoToken => HttpResponse::error(StatusCode::FORBIDDEN, NO_TOKEN),
            ApiAuthError::Missing => HttpResponse {
                headers: CHALLENGE_HEADERS,
                ..HttpResponse::error(StatusCode::UNAUTHORIZED, TOKEN_MISSING)
            },
            ApiAuthError::Wrong => HttpResponse {
                headers: concat!(
                    "WWW-Authenticate: Bearer realm=\"rayos\", error=\"invalid_token\"\r\n",
                    "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n"
                ),
                ..HttpResponse::error(StatusCode::UNAUTHORIZED, TOKEN_WRONG)
            },
            ApiAuthError::RateLimited => HttpResponse {
                retry_after_secs: Some(1),
                ..HttpResponse::error(StatusCode::TOO_MANY_REQUESTS, RATE_LIMITED)
            },
        }
    }

    /// Identifies the caller and its rights. If the request cannot proceed, returns the action to take instead.
    pub(super) fn caller_of(
        &mut self,
        now: Instant,
        request: &HttpRequest<'_>,
    ) -> Result<Caller, HttpAction> {
        let is_get = !matches!(request.head.method, Method::Post | Method::Put);
        // A GET is read-only even with the token, because browsers follow links unprompted.
        let access = if is_get {
            ApiAccess::Read
        } else {
            ApiAccess::Write
        };
        let caller = self.check_credentials(now, request, access)?;
        let takes_query = request.head.path.starts_with(route::COMMANDS_PATH)
            || request.head.path.starts_with(PROJECTS_PATH)
            || is_archive(request);
        if request.head.query.is_some() && !takes_query {
            let message = "only commands below /api/v1/ take a query";
            return Err(reject(StatusCode::BAD_REQUEST, message));
        }
        Ok(Caller {
            may_change: !is_get,
            ..caller
        }
        .with_trace_context(request.cause))
    }

    fn command(&mut self, now: Instant, path: &str, request: &HttpRequest<'_>) -> ApiResult {
        let caller = self.caller_of(now, request)?;
        // The body of a GET is ignored (RFC 9110, 9.3.1).
        let body = if caller.may_change { request.body } else { &[] };
        let line = line::build(path, self.query(path, request), body)?;
        Ok(self.start_command(now, &line, caller, JSON_CONTENT_TYPE))
    }

    fn query<'a>(&self, path: &str, request: &'a HttpRequest<'_>) -> Option<ApiQuery<'a>> {
        Some(ApiQuery {
            text: request.head.query?,
            action: self
                .catalog
                .and_then(|it| (it.find_action)(&Vec::from_iter(path.split('/')))),
        })
    }

    /// Returns a free worker, unless the subject already has its share of them.
    fn free_worker(&self, subject: Subject) -> Option<usize> {
        let busy = self.workers.iter().filter(|it| it.is_busy());
        let holders = busy.map(|it| it.caller().subject);
        let users = &self.credentials.authenticator.users;
        if !users.may_take(subject, API_WORKERS_MAX, holders) {
            return None;
        }
        self.workers.iter().position(ApiWorker::is_free)
    }

    /// Transfers can take arbitrarily long, so they leave a worker for commands. An admin never waits for a user's.
    fn may_upload(&self, subject: Subject) -> bool {
        let users = &self.credentials.authenticator.users;
        let uploads = self
            .workers
            .iter()
            .filter(|it| it.is_receiving() || it.is_downloading());
        let rivals =
            uploads.filter(|it| users.has_quota(subject) || !users.has_quota(it.caller().subject));
        rivals.count() + 1 < self.workers.len()
    }

    fn serve_openapi(&mut self, now: Instant, request: &HttpRequest<'_>) -> ApiResult {
        let caller = self.caller_of(now, request)?;
        let index = self.free_worker(caller.subject).ok_or(HttpAction::Wait)?;
        let commands = self.catalog.map_or_else(Vec::new, |it| (it.commands)());
        self.workers[index].start_document(now, caller, Box::new(openapi::document(commands)));
        Ok(HttpAction::Job(index))
    }

    fn watch(&mut self, now: Instant, request: &HttpRequest<'_>) -> ApiResult {
        let caller = self.caller_of(now, request)?;
        if request.head.method == Method::Head {
            let response = HttpResponse::empty(StatusCode::OK, EVENTS);
            return Ok(HttpAction::Response(response));
        }
        let client = ClientKey::of(request.peer);
        Ok(match self.live.reserve_slot(caller, client) {
            Some(slot) => HttpAction::Stream(FIRST_WATCHER + slot, EVENTS),
            None => HttpAction::Response(HttpResponse {
                retry_after_secs: Some(10),
                ..HttpResponse::error(StatusCode::UNAVAILABLE, LIVE_VIEWS_FULL)
            }),
        })
    }

    pub(super) fn start_command(
        &mut self,
        now: Instant,
        line: &ApiCommandLine,
        caller: Caller,
        content_type: &'static str,
    ) -> HttpAction {
        let Some(index) = self.free_worker(caller.subject) else {
            return HttpAction::Wait;
        };
        self.workers[index].start_command(now, line, caller, content_type);
        self.counters.started += 1;
        self.high_water = self.high_water.max(self.busy_worker_count());
        HttpAction::Job(index)
    }

    /// Serves a file that anybody may read, under any host name.
    fn serve_public_file(&mut self, now: Instant, request: &HttpRequest<'_>) -> Option<HttpAction> {
        let is_read = matches!(request.head.method, Method::Get | Method::Head)
            && request.port != METRICS_PORT;
        let content_type =
            Certificates::public_content_type(request.head.path).filter(|_| is_read)?;
        let Some(index) = self.workers.iter().position(ApiWorker::is_free) else {
            return Some(HttpAction::Wait);
        };
        self.workers[index].start_public_file(now, request.head.path, content_type);
        Some(HttpAction::Job(index))
    }

    fn route(&mut self, now: Instant, request: &HttpRequest<'_>) -> ApiResult {
        if let Some(action) = self.serve_public_file(now, request) {
            return Ok(action);
        }
        self.check_origin(request).map_err(HttpAction::Response)?;
        let path = request.head.path;
        if request.port == METRICS_PORT && !matches!(path, "/metrics" | "/metrics/targets") {
            return Err(reject(StatusCode::NOT_FOUND, ONLY_METRICS));
        }

        let route = route::find(path, request.head.accept, &self.pages);
        let method = request.head.method;
        let response = match &route {
            ApiRoute::NotFound => HttpResponse::error(
                StatusCode::NOT_FOUND,
                "not found; commands are below /api/v1/",
            ),
            route if !route.allows(method) => HttpResponse {
                headers: route.allow_header(),
                ..HttpResponse::error(StatusCode::METHOD_NOT_ALLOWED, route.method_error())
            },
            route if method == Method::Options => HttpResponse {
                headers: route.allow_header(),
                ..HttpResponse::empty(StatusCode::NO_CONTENT, "")
            },
            ApiRoute::Asset(asset) => asset.response(request.head.if_none_match),
            ApiRoute::Page(page) => {
                let caller = self.caller_of(now, request)?;
                let line = ApiCommandLine::truncated(page.line);
                return Ok(self.start_command(now, &line, caller, page.content_type));
            }
            ApiRoute::Command(path) if method == Method::Put => {
                return self.start_upload(now, UploadKind::Input, path, request);
            }
            ApiRoute::Command(path) => return self.command(now, path, request),
            ApiRoute::Image(name) => {
                return self.start_upload(now, UploadKind::Image, name, request);
            }
            ApiRoute::Secret(name) => {
                return self.start_upload(now, UploadKind::Secret, name, request);
            }
            ApiRoute::ProjectFile(path) => return self.transfer_project_file(now, path, request),
            ApiRoute::Registry(path) => return self.serve_image(now, path, request),
            ApiRoute::Live => return self.watch(now, request),
            ApiRoute::Terminal => return self.start_terminal(now, request),
            ApiRoute::OpenApi => return self.serve_openapi(now, request),
            ApiRoute::Server => {
                HttpResponse::error(StatusCode::BAD_REQUEST, "only OPTIONS can be used with *")
            }
        };
        Ok(HttpAction::Response(response))
    }

    /// Assigns a worker to receive the file and then run the command that stores it.
    pub(super) fn start_upload(
        &mut self,
        now: Instant,
        upload: UploadKind,
        name: &str,
        request: &HttpRequest<'_>,
    ) -> ApiResult {
        let caller = self.caller_of(now, request)?;
        let Framing::Length(length) = request.head.framing else {
            return Err(reject(StatusCode::LENGTH_REQUIRED, NO_FILE));
        };

        let with_name =
            |command: &str| format!("containers/{command}/{}", name.replace('/', "%2F"));
        let (path, bytes_max, too_long) = match upload {
            UploadKind::Image => (
                with_name("receive"),
                self.file_bytes_max,
                Containers::TOO_LARGE,
            ),
            UploadKind::Secret => (
                with_name("secrets/receive"),
                SECRET_BYTES_MAX,
                SECRET_TOO_LONG,
            ),
            UploadKind::Input => (
                name.into(),
                self.file_bytes_max.min(INPUT_BYTES_MAX),
                INPUT_TOO_LONG,
            ),
        };

        // An archive goes to the pool while it arrives, so the node's memory does not limit it.
        let is_archive = is_archive(request);
        if length > bytes_max && !is_archive {
            return Err(reject(StatusCode::CONTENT_TOO_LARGE, too_long));
        }

        let free = self.free_worker(caller.subject);
        let Some(index) = free.filter(|_| self.may_upload(caller.subject)) else {
            return Err(HttpAction::Wait);
        };

        if is_archive {
            let line = line::build(&path, None, &[])?;
            self.workers[index].start_piped_upload(length, IMAGE_TIMEOUT);
            return Ok(self.start_command(now, &line, caller, JSON_CONTENT_TYPE));
        }

        let line = line::build(&path, self.query(&path, request), &[])?;
        // Do not buffer an unauthorised upload. The command still runs, so that the gate denies and records the
        // attempt.
        let is_buffered =
            upload != UploadKind::Image || self.may_store_images || caller.credential.is_some();
        let timeout = (upload == UploadKind::Image).then_some(IMAGE_TIMEOUT);
        if !self.workers[index].start_upload(length, is_buffered, timeout) {
            return Err(reject(StatusCode::UNAVAILABLE, NO_MEMORY));
        }
        Ok(self.start_command(now, &line, caller, JSON_CONTENT_TYPE))
    }

    /// Streams the body to `project put`, or the response from `project get`.
    fn transfer_project_file(
        &mut self,
        now: Instant,
        path: &str,
        request: &HttpRequest<'_>,
    ) -> ApiResult {
        let caller = self.caller_of(now, request)?;
        let is_put = request.head.method == Method::Put;
        let action = if is_put { "put" } else { "get" };
        let command = format!("project/{action}/{}", path.replace('/', "%2F"));
        let line = line::build(&command, self.query(&command, request), &[])?;
        let free = self.free_worker(caller.subject);
        let Some(index) = free.filter(|_| self.may_upload(caller.subject)) else {
            return Err(HttpAction::Wait);
        };
        let worker = &mut self.workers[index];
        match request.head.framing {
            _ if !is_put => worker.start_download(),
            Framing::Length(length) => worker.start_piped_upload(length, IMAGE_TIMEOUT),
            _ => worker.start_piped_upload(0, IMAGE_TIMEOUT),
        }
        Ok(self.start_command(now, &line, caller, JSON_CONTENT_TYPE))
    }

    /// Serves the part of the OCI distribution protocol that `containers pull` needs.
    pub(super) fn serve_image(
        &mut self,
        now: Instant,
        path: &str,
        request: &HttpRequest<'_>,
    ) -> ApiResult {
        let caller = self.caller_of(now, request)?;
        // Serve one request per path at a time, so that a file cannot be sent to the wrong client.
        if self
            .workers
            .iter()
            .any(|it| it.awaited_path.as_deref() == Some(path))
        {
            return Err(HttpAction::Wait);
        }
        let line = line::build("containers/serve", None, path.as_bytes())?;
        let reply = self.start_command(now, &line, caller, JSON_CONTENT_TYPE);
        if let HttpAction::Job(index) = reply {
            self.workers[index].awaited_path = Some(path.into());
        }
        Ok(reply)
    }

    /// Passes a file that `containers serve` has read to the request for `path`. Does nothing if that request is no
    /// longer waiting.
    pub fn on_file_read(&mut self, path: &str, bytes: Vec<u8>) {
        let content_type = if path.contains("/manifests/") {
            MANIFEST_MEDIA_TYPE
        } else {
            OCTET_STREAM
        };
        let mut workers = self.workers.iter_mut();
        if let Some(worker) = workers.find(|it| it.awaited_path.as_deref() == Some(path)) {
            worker.attach_file(content_type, bytes);
        }
    }
}

fn is_archive(request: &HttpRequest<'_>) -> bool {
    request.head.path.starts_with("/images/") && request.head.query == Some("format=tar")
}

impl HttpService for Api {
    fn request(&mut self, now: Instant, request: &HttpRequest<'_>) -> HttpAction {
        self.route(now, request).unwrap_or_else(|early| early)
    }

    fn has_capacity(&self) -> bool {
        self.workers.iter().any(ApiWorker::is_free)
    }

    fn output(&self, job: HttpJobId) -> JobResponse<'_> {
        let Some(worker) = self.workers.get(job) else {
            return JobResponse {
                head: None,
                bytes: &[],
                is_complete: true,
            };
        };
        // Assume success if streaming starts before the command ends. An error response would be too short to need
        // streaming.
        let assumed = WorkerOutcome::Verdict(Verdict::Succeeded);
        let end = worker
            .outcome()
            .or(worker.is_streaming().then_some(assumed));
        let would_token_help = self.would_token_help(worker.caller().subject);
        JobResponse {
            head: end.map(|end| head(end, worker.content_type(), would_token_help)),
            bytes: worker.response(),
            is_complete: worker.is_complete(),
        }
    }

    fn consume(&mut self, job: HttpJobId, count: usize) {
        if let Some(worker) = self.workers.get_mut(job) {
            worker.consume(count);
        }
    }

    fn can_receive(&self, job: HttpJobId) -> bool {
        self.workers.get(job).is_none_or(ApiWorker::can_receive)
    }

    fn receive(&mut self, now: Instant, job: HttpJobId, bytes: &[u8]) {
        if let Some(worker) = self.workers.get_mut(job) {
            worker.receive_upload(now, bytes);
        }
    }

    fn open(&mut self, now: Instant, job: HttpJobId, stream: StreamId) {
        match job {
            FIRST_TERMINAL_JOB.. => self.terminals.attach_stream(job, stream),
            _ => self.live.attach_stream(now, job - FIRST_WATCHER, stream),
        }
    }

    fn release(&mut self, now: Instant, job: HttpJobId) {
        match self.workers.get_mut(job) {
            Some(worker) => self.counters.abandoned += u64::from(worker.end_request(now)),
            None if job >= FIRST_TERMINAL_JOB => self.terminals.release_slot(job),
            None => self.live.release_slot(job - FIRST_WATCHER),
        }
    }
}

fn head(end: WorkerOutcome, content_type: &'static str, would_token_help: bool) -> JobResponseHead {
    let mut headers = NO_STORE_HEADERS;
    let status = match end {
        WorkerOutcome::UploadStalled => StatusCode::REQUEST_TIMEOUT,
        WorkerOutcome::TimedOut => StatusCode::GATEWAY_TIMEOUT,
        WorkerOutcome::Verdict(Verdict::Succeeded) => StatusCode::OK,
        WorkerOutcome::Verdict(Verdict::Failed) => StatusCode::CONFLICT,
        WorkerOutcome::Verdict(Verdict::Unknown) => StatusCode::NOT_FOUND,
        WorkerOutcome::Verdict(Verdict::Malformed) => StatusCode::BAD_REQUEST,
        WorkerOutcome::Verdict(Verdict::Forbidden) if would_token_help => {
            headers = CHALLENGE_HEADERS;
            StatusCode::UNAUTHORIZED
        }
        WorkerOutcome::Verdict(Verdict::Forbidden) => StatusCode::FORBIDDEN,
        WorkerOutcome::Verdict(Verdict::NotReadOnly) => {
            headers = concat!(
                "Allow: POST, OPTIONS\r\n",
                "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n"
            );
            StatusCode::METHOD_NOT_ALLOWED
        }
        WorkerOutcome::Verdict(Verdict::Unavailable) => {
            headers = concat!(
                "Retry-After: 1\r\n",
                "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n"
            );
            StatusCode::UNAVAILABLE
        }
    };

    JobResponseHead {
        status,
        content_type,
        headers,
    }
}
