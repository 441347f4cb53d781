//! The API service: checks requests, hands commands to workers, answers.
//!
//! Limits: `API_WORKERS_MAX` commands at a time; more requests wait for a worker.

use super::credentials::{Credentials, Denied, Wanted};
use super::line::{self, Line};
use super::live::Live;
use super::origin::{self, Foreign};
use super::route::{self, Route};
use super::terminal::{FIRST_TERMINAL, Terminals};
use super::upload::Upload;
use super::web::METRICS_PORT;
use super::worker::{End, Worker};
use crate::config::HostNames;
use crate::subsystem;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::asker::Asker;
use rayos_base::console::Console;
use rayos_base::evidence::EvidenceQueue;
use rayos_base::fixed::Queue;
use rayos_base::limits::{API_DENIALS_MAX, API_WORKERS_MAX};
use rayos_base::metric::Usage;
use rayos_base::offenders::household;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_base::token::Token;
use rayos_base::verdict::Verdict;
use rayos_http::{
    Answer, AnswerHead, ApiCounters, FOR_NOW, JSON, Job, Method, Reply, Request, Response, Service,
    Status,
};
use rayos_socket::fairness::Client;
use rayos_socket::stream::StreamId;

const NO_TOKEN: &str = "no token is set; boot with token=SECRET on the command line to allow this";
const TOKEN_MISSING: &str = "token required; send the header Authorization: Bearer TOKEN";
const TOKEN_WRONG: &str = "wrong token";
const SHUT_OUT: &str = "wrong token, after many others from this address";
const FOREIGN_HOST: &str = "unknown host name; use an address, or boot with hosts=NAME";
const FOREIGN_ORIGIN: &str =
    "request from a page of another site; boot with hosts=NAME if it is a reverse proxy";
const WANTS_TOKEN: &str = concat!(
    "WWW-Authenticate: Bearer realm=\"rayos\"\r\n",
    "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n"
);
const ONLY_METRICS: &str = "this port serves only /metrics; everything else is at port 80";
const ALL_WATCHING: &str =
    "all live views are taken; use /api/v1/observe/history, or try again later";
const EVENTS: &str = "text/event-stream";
/// The jobs behind those of the workers are live views.
const FIRST_WATCHER: Job = API_WORKERS_MAX;
const TIMED_OUT: &[u8] =
    b"{\"command\":\"\",\"ok\":false,\"error\":\"the command timed out after 60 s\"}\n";
const UPLOAD_STALLED: &[u8] =
    b"{\"command\":\"\",\"ok\":false,\"error\":\"no data of the file arrived for 60 s\"}\n";

pub struct Api {
    credentials: Credentials,
    /// Names of reverse proxies.
    hosts: HostNames,
    /// The name that the node has in multicast DNS.
    pub local_name: Option<alloc::string::String>,
    /// When a request can go on that waits because somebody guesses tokens.
    retry_at: Option<Instant>,
    /// Paths of subsystems.
    pages: Vec<&'static subsystem::Route>,
    pub(super) workers: Vec<Worker>,
    pub live: Live,
    pub(super) terminals: Terminals,
    high_water: usize,
    counters: ApiCounters,
    /// The longest file that is taken.
    pub file_bytes_max: usize,
    /// Would the gate let a client with the token store an image?
    pub may_store_images: bool,
    /// Those that nobody was told of yet.
    denials: Queue<(IpAddr, Denied), API_DENIALS_MAX>,
    denials_lost: u64,
}

impl Api {
    /// Takes all the memory that it will ever use.
    pub fn new(
        token: Option<Token>,
        is_open: bool,
        hosts: HostNames,
        pages: Vec<&'static subsystem::Route>,
    ) -> Self {
        let mut workers = Vec::with_capacity(API_WORKERS_MAX);
        workers.resize_with(API_WORKERS_MAX, Worker::new);
        Self {
            credentials: Credentials::new(token, is_open),
            hosts,
            local_name: None,
            retry_at: None,
            pages,
            workers,
            live: Live::default(),
            terminals: Terminals::default(),
            high_water: 0,
            counters: ApiCounters::default(),
            file_bytes_max: 0,
            may_store_images: false,
            denials: Queue::new(),
            denials_lost: 0,
        }
    }

    /// What the session of a worker sits on; none while it is to forget what it does.
    pub fn console(&mut self, worker: usize) -> Option<&mut dyn Console> {
        let worker = self.workers.get_mut(worker)?;
        match worker.is_away() {
            true => None,
            false => Some(worker),
        }
    }

    /// Whose command the next line of the worker's session is.
    pub fn asker(&self, worker: usize) -> Asker {
        let worker = self.workers.get(worker);
        worker.map_or(Asker::looking(Subject::Visitor), Worker::asker)
    }

    /// The session of the worker has forgotten what it did.
    pub fn on_session_left(&mut self, worker: usize) {
        if let Some(worker) = self.workers.get_mut(worker)
            && worker.is_away()
        {
            worker.on_left();
        }
    }

    /// Ends commands that take too long.
    pub fn on_time(&mut self, now: Instant) {
        self.retry_at = self.retry_at.filter(|at| now < *at);
        for worker in &mut self.workers {
            let timeout = match worker.is_receiving() {
                true => (End::UploadStalled, UPLOAD_STALLED),
                false => (End::TimedOut, TIMED_OUT),
            };
            self.counters.timed_out += u64::from(worker.on_time(now, timeout));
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

    pub const fn evidence(&mut self) -> &mut EvidenceQueue {
        self.credentials.evidence()
    }

    /// A request that was not let in, once, and who sent it.
    pub fn take_denial(&mut self) -> Option<(IpAddr, Denied)> {
        self.denials.pop()
    }

    pub const fn has_token(&self) -> bool {
        self.credentials.has_token()
    }

    pub fn workers_busy(&self) -> usize {
        self.workers
            .iter()
            .filter(|worker| worker.is_busy())
            .count()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(API_WORKERS_MAX, used: self.workers_busy(), high_water: self.high_water));
        visit(
            &Usage::of("API_WORKERS_MAX", API_WORKERS_MAX)
                .used(self.workers_busy() as u64)
                .high_water(self.high_water as u64),
        );
        visit(&self.live.usage());
        visit(&self.terminals.usage());
        visit(&self.credentials.offenders().usage());
        visit(&usage!(API_DENIALS_MAX, used: self.denials.len(), refused: self.denials_lost));
    }

    /// Would somebody who is refused something be known by a token?
    fn would_token_help(&self, subject: Subject) -> bool {
        subject == Subject::Visitor && self.has_token()
    }

    fn check_origin(&mut self, request: &Request<'_>) -> Result<(), Response> {
        origin::check(request, &self.hosts, self.local_name.as_deref()).map_err(|foreign| {
            self.counters.of_foreign_pages += 1;
            match foreign {
                Foreign::Host => Response::error(Status::MISDIRECTED, FOREIGN_HOST),
                Foreign::Origin => Response::error(Status::FORBIDDEN, FOREIGN_ORIGIN),
            }
        })
    }

    pub(super) fn check_credentials(
        &mut self,
        now: Instant,
        request: &Request<'_>,
        wanted: Wanted,
    ) -> Result<Subject, Reply> {
        let shown = request.head.authorization;
        if let Some(at) = self.credentials.next_try(now, request.peer, shown) {
            self.retry_at = Some(self.retry_at.map_or(at, |other| other.min(at)));
            return Err(Reply::Wait);
        }
        let judged = self.credentials.judge(now, request.peer, shown, wanted);
        judged.map_err(|denied| {
            // As one address, or who has many fills the trail with as many entries.
            if self
                .denials
                .push((household(request.peer), denied))
                .is_err()
            {
                self.denials_lost += 1;
            }
            Reply::Response(self.denial(denied))
        })
    }

    fn denial(&mut self, denied: Denied) -> Response {
        let counter = match denied {
            Denied::NoToken | Denied::Missing => &mut self.counters.without_token,
            Denied::Wrong => &mut self.counters.wrong_token,
            Denied::ShutOut => &mut self.counters.shut_out,
        };
        *counter += 1;
        match denied {
            Denied::NoToken => Response::error(Status::FORBIDDEN, NO_TOKEN),
            Denied::Missing => Response {
                headers: WANTS_TOKEN,
                ..Response::error(Status::UNAUTHORIZED, TOKEN_MISSING)
            },
            Denied::Wrong => Response {
                headers: concat!(
                    "WWW-Authenticate: Bearer realm=\"rayos\", error=\"invalid_token\"\r\n",
                    "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n"
                ),
                ..Response::error(Status::UNAUTHORIZED, TOKEN_WRONG)
            },
            Denied::ShutOut => Response {
                retry_after_secs: Some(1),
                ..Response::error(Status::TOO_MANY_REQUESTS, SHUT_OUT)
            },
        }
    }

    /// Whose request it is, and what it may do; or why it gets nothing.
    pub(super) fn asker_of(&mut self, now: Instant, request: &Request<'_>) -> Result<Asker, Reply> {
        let is_get = !matches!(request.head.method, Method::Post | Method::Put);
        // A GET changes nothing, even with the token: a browser follows links without being asked.
        let wanted = if is_get { Wanted::Look } else { Wanted::Change };
        let subject = self.check_credentials(now, request, wanted)?;
        if request.head.query.is_some() {
            let sentence = "no query is expected; arguments are parts of the path";
            return Err(Reply::Response(Response::error(
                Status::BAD_REQUEST,
                sentence,
            )));
        }
        Ok(match is_get {
            true => Asker::looking(subject),
            false => Asker::new(subject),
        }
        .because_of(request.cause))
    }

    fn command(&mut self, now: Instant, path: &str, request: &Request<'_>) -> Reply {
        let asker = match self.asker_of(now, request) {
            Ok(asker) => asker,
            Err(reply) => return reply,
        };
        // The content of a GET means nothing (RFC 9110, 9.3.1).
        let body = if asker.may_change { request.body } else { &[] };
        match line::build(path, body) {
            Ok(line) => self.begin(now, &line, asker, JSON),
            Err(bad) => Reply::Response(Response::error(Status::BAD_REQUEST, bad.sentence())),
        }
    }

    fn page(&mut self, now: Instant, page: &subsystem::Route, request: &Request<'_>) -> Reply {
        match self.asker_of(now, request) {
            Ok(asker) => self.begin(now, &Line::cut_from(page.line), asker, page.content_type),
            Err(reply) => reply,
        }
    }

    fn watch(&mut self, now: Instant, request: &Request<'_>) -> Reply {
        let asker = match self.asker_of(now, request) {
            Ok(asker) => asker,
            Err(reply) => return reply,
        };
        let place = match request.head.method {
            Method::Head => {
                return Reply::Response(Response {
                    content_type: EVENTS,
                    body: Default::default(),
                    ..Response::error(Status::OK, "")
                });
            }
            _ => self.live.reserve(asker.subject, Client::of(request.peer)),
        };
        match place {
            Some(place) => Reply::Stream(FIRST_WATCHER + place, EVENTS),
            None => Reply::Response(Response {
                retry_after_secs: Some(10),
                ..Response::error(Status::UNAVAILABLE, ALL_WATCHING)
            }),
        }
    }

    pub(super) fn begin(
        &mut self,
        now: Instant,
        line: &Line,
        asker: Asker,
        content_type: &'static str,
    ) -> Reply {
        let Some(index) = self.workers.iter().position(Worker::is_free) else {
            return Reply::Wait;
        };
        self.workers[index].begin(now, line, asker, content_type);
        self.counters.started += 1;
        self.high_water = self.high_water.max(self.workers_busy());
        Reply::Job(index)
    }
}

impl Service for Api {
    fn request(&mut self, now: Instant, request: &Request<'_>) -> Reply {
        if let Err(response) = self.check_origin(request) {
            return Reply::Response(response);
        }
        let path = request.head.path;
        if request.port == METRICS_PORT && path != "/metrics" {
            return Reply::Response(Response::error(Status::NOT_FOUND, ONLY_METRICS));
        }
        let route = route::find(path, request.head.accept, &self.pages);
        let method = request.head.method;
        let response = match &route {
            Route::Nothing => {
                Response::error(Status::NOT_FOUND, "not found; commands are below /api/v1/")
            }
            route if !route.allows(method) => Response {
                headers: route.allow(),
                ..Response::error(Status::METHOD_NOT_ALLOWED, route.refusal())
            },
            route if method == Method::Options => Response {
                headers: route.allow(),
                content_type: "",
                body: Default::default(),
                ..Response::error(Status::NO_CONTENT, "")
            },
            Route::Asset(asset) => asset.response(request.head.if_none_match),
            Route::Page(page) => return self.page(now, page, request),
            Route::Command(path) => return self.command(now, path, request),
            Route::Image(name) => return self.store(now, Upload::Image, name, request),
            Route::Secret(name) => return self.store(now, Upload::Secret, name, request),
            Route::Registry(path) => return self.serve_image(now, path, request),
            Route::Live => return self.watch(now, request),
            Route::Terminal => return self.start_terminal(now, request),
            Route::Server => {
                Response::error(Status::BAD_REQUEST, "only OPTIONS can be used with *")
            }
        };
        Reply::Response(response)
    }

    fn has_room(&self) -> bool {
        self.workers.iter().any(Worker::is_free)
    }

    fn answer(&self, job: Job) -> Answer<'_> {
        let Some(worker) = self.workers.get(job) else {
            return Answer {
                head: None,
                bytes: &[],
                is_whole: true,
            };
        };
        let head = match worker.end() {
            Some(end) => Some(head(end, self.would_token_help(worker.asker().subject))),
            // An error would be whole by now.
            None if worker.is_streaming() => Some(head(End::Verdict(Verdict::Succeeded), false)),
            None => None,
        };
        let head = head.map(|head| AnswerHead {
            content_type: worker.content_type(),
            ..head
        });
        Answer {
            head,
            bytes: worker.answer(),
            is_whole: worker.is_whole(),
        }
    }

    fn consume(&mut self, job: Job, count: usize) {
        if let Some(worker) = self.workers.get_mut(job) {
            worker.consume(count);
        }
    }

    fn receive(&mut self, now: Instant, job: Job, bytes: &[u8]) {
        if let Some(worker) = self.workers.get_mut(job) {
            worker.receive(now, bytes);
        }
    }

    fn open(&mut self, now: Instant, job: Job, stream: StreamId) {
        match job {
            FIRST_TERMINAL.. => self.terminals.open(job, stream),
            _ => self.live.open(now, job - FIRST_WATCHER, stream),
        }
    }

    fn release(&mut self, now: Instant, job: Job) {
        match self.workers.get_mut(job) {
            Some(worker) => self.counters.abandoned += u64::from(worker.release(now)),
            None if job >= FIRST_TERMINAL => self.terminals.release(job),
            None => self.live.release(job - FIRST_WATCHER),
        }
    }
}

fn head(end: End, would_token_help: bool) -> AnswerHead {
    let mut headers = FOR_NOW;
    let status = match end {
        End::UploadStalled => Status::REQUEST_TIMEOUT,
        End::TimedOut => Status::GATEWAY_TIMEOUT,
        End::Verdict(Verdict::Succeeded) => Status::OK,
        End::Verdict(Verdict::Failed) => Status::CONFLICT,
        End::Verdict(Verdict::Unknown) => Status::NOT_FOUND,
        End::Verdict(Verdict::Malformed) => Status::BAD_REQUEST,
        End::Verdict(Verdict::Forbidden) if would_token_help => {
            headers = WANTS_TOKEN;
            Status::UNAUTHORIZED
        }
        End::Verdict(Verdict::Forbidden) => Status::FORBIDDEN,
        End::Verdict(Verdict::NotALook) => {
            headers = concat!(
                "Allow: POST, OPTIONS\r\n",
                "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n"
            );
            Status::METHOD_NOT_ALLOWED
        }
    };
    AnswerHead {
        status,
        content_type: JSON,
        headers,
    }
}
