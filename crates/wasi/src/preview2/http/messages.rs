//! Requests and responses as resources.
//!
//! Limits: a method, a scheme, an authority and a path have `TEXT_BYTES_MAX` each.

use super::body::{Body, BodySender, IncomingBody, OutgoingBody, SizeError};
use super::fields::{GuestFields, Headers};
use super::types::{self, ErrorCode, Method, Scheme};
use super::{Once, Shared};
use crate::preview2::budget::Reservation;
use crate::preview2::host::Host;
use alloc::string::String;
use rayos_http::message::Fields;
use rayos_http::{is_authority, is_token};
use wasmtime::Result;
use wasmtime::component::Resource;

const TEXT_BYTES_MAX: usize = 16 << 10;

static METHODS: [(&str, Method); 9] = [
    ("GET", Method::Get),
    ("HEAD", Method::Head),
    ("POST", Method::Post),
    ("PUT", Method::Put),
    ("DELETE", Method::Delete),
    ("CONNECT", Method::Connect),
    ("OPTIONS", Method::Options),
    ("TRACE", Method::Trace),
    ("PATCH", Method::Patch),
];

pub fn method_name(method: &Method) -> &str {
    use core::mem::discriminant;
    if let Method::Other(name) = method {
        return name;
    }
    let known = METHODS
        .iter()
        .find(|it| discriminant(&it.1) == discriminant(method));
    known.map_or("", |it| it.0)
}

pub struct IncomingRequest {
    pub method: String,
    pub path_with_query: String,
    pub authority: Option<String>,
    pub headers: Fields,
    pub body: Option<IncomingBody>,
}

impl types::HostIncomingRequest for Host {
    fn method(&mut self, this: Resource<IncomingRequest>) -> Result<Method> {
        let name = &self.table.get(&this)?.method;
        let known = METHODS.iter().find(|it| it.0 == name);
        Ok(known.map_or_else(|| Method::Other(name.clone()), |it| it.1.clone()))
    }

    fn path_with_query(&mut self, this: Resource<IncomingRequest>) -> Result<Option<String>> {
        Ok(Some(self.table.get(&this)?.path_with_query.clone()))
    }

    fn scheme(&mut self, _: Resource<IncomingRequest>) -> Result<Option<Scheme>> {
        Ok(Some(Scheme::Http))
    }

    fn authority(&mut self, this: Resource<IncomingRequest>) -> Result<Option<String>> {
        Ok(self.table.get(&this)?.authority.clone())
    }

    fn headers(&mut self, this: Resource<IncomingRequest>) -> Result<Headers> {
        self.push_immutable(self.table.get(&this)?.headers.clone())
    }

    fn consume(&mut self, this: Resource<IncomingRequest>) -> Result<Once<IncomingBody>> {
        let body = self.table.get_mut(&this)?.body.take();
        self.push_once(body)
    }

    fn drop(&mut self, this: Resource<IncomingRequest>) -> Result<()> {
        self.delete(this)
    }
}

pub struct IncomingResponse {
    pub status: u16,
    pub headers: Fields,
    pub body: Option<IncomingBody>,
    pub _memory: Reservation,
}

impl types::HostIncomingResponse for Host {
    fn status(&mut self, this: Resource<IncomingResponse>) -> Result<u16> {
        Ok(self.table.get(&this)?.status)
    }

    fn headers(&mut self, this: Resource<IncomingResponse>) -> Result<Headers> {
        self.push_immutable(self.table.get(&this)?.headers.clone())
    }

    fn consume(&mut self, this: Resource<IncomingResponse>) -> Result<Once<IncomingBody>> {
        let body = self.table.get_mut(&this)?.body.take();
        self.push_once(body)
    }

    fn drop(&mut self, this: Resource<IncomingResponse>) -> Result<()> {
        self.delete(this)
    }
}

/// What outgoing requests and responses have in common.
pub struct OutgoingMessage {
    pub headers: GuestFields,
    pub sender: Shared<BodySender>,
    pub has_valid_length: bool,
    body: Option<OutgoingBody>,
}

impl OutgoingMessage {
    fn new(host: &mut Host, headers: Headers, size_error: SizeError) -> Result<Self> {
        let headers = host.table.delete(headers)?;
        let length = headers.fields.content_length();
        let sender = BodySender::new(host, length.unwrap_or_default(), size_error)?;
        Ok(Self {
            headers,
            body: Some(Body::new(sender.clone())),
            has_valid_length: length.is_ok(),
            sender,
        })
    }

    /// Call this after the head is written. A body that the program has not taken is empty.
    pub fn into_sender(self) -> Result<Shared<BodySender>> {
        let mut sender = self.sender.lock();
        sender.fields_memory.grow(self.headers.fields.size())?;
        if self.body.is_some() {
            // The sender keeps the error.
            let _ = sender.finish(Fields::default());
        }
        Ok(self.sender.clone())
    }
}

pub struct OutgoingRequest {
    pub method: Method,
    pub scheme: Option<Scheme>,
    pub authority: Option<String>,
    pub path_with_query: Option<String>,
    pub message: OutgoingMessage,
}

type Request = Resource<OutgoingRequest>;
pub type SetResult = Result<Result<(), ()>>;

impl Host {
    /// Returns the request if `text` may become a part of it.
    fn admit_text(
        &mut self,
        request: &Request,
        text: Option<&str>,
        is_valid: fn(&str) -> bool,
    ) -> Result<Result<&mut OutgoingRequest, ()>> {
        if text.is_some_and(|it| it.len() > TEXT_BYTES_MAX || !is_valid(it)) {
            return Ok(Err(()));
        }
        let request = self.table.get_mut(request)?;
        let size = text.map_or(0, str::len);
        request.message.sender.lock().fields_memory.grow(size)?;
        Ok(Ok(request))
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_alphabetic())
        && text
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it))
}

impl types::HostOutgoingRequest for Host {
    fn new(&mut self, headers: Headers) -> Result<Request> {
        let message = OutgoingMessage::new(self, headers, ErrorCode::HttpRequestBodySize)?;
        Ok(self.table.push(OutgoingRequest {
            method: Method::Get,
            scheme: None,
            authority: None,
            path_with_query: None,
            message,
        })?)
    }

    fn body(&mut self, this: Request) -> Result<Once<OutgoingBody>> {
        let body = self.table.get_mut(&this)?.message.body.take();
        self.push_once(body)
    }

    fn method(&mut self, this: Request) -> Result<Method> {
        Ok(self.table.get(&this)?.method.clone())
    }

    fn set_method(&mut self, this: Request, method: Method) -> SetResult {
        let name = Some(method_name(&method));
        let this = self.admit_text(&this, name, |it| is_token(it.as_bytes()))?;
        Ok(this.map(|it| it.method = method))
    }

    fn path_with_query(&mut self, this: Request) -> Result<Option<String>> {
        Ok(self.table.get(&this)?.path_with_query.clone())
    }

    fn set_path_with_query(&mut self, this: Request, path: Option<String>) -> SetResult {
        let is_path = |text: &str| !text.bytes().any(|it| it.is_ascii_control() || it == b' ');
        let this = self.admit_text(&this, path.as_deref(), is_path)?;
        Ok(this.map(|it| it.path_with_query = path))
    }

    fn scheme(&mut self, this: Request) -> Result<Option<Scheme>> {
        Ok(self.table.get(&this)?.scheme.clone())
    }

    fn set_scheme(&mut self, this: Request, scheme: Option<Scheme>) -> SetResult {
        let name = match &scheme {
            Some(Scheme::Other(name)) => Some(name.as_str()),
            _ => None,
        };
        let this = self.admit_text(&this, name, is_scheme)?;
        Ok(this.map(|it| it.scheme = scheme))
    }

    fn authority(&mut self, this: Request) -> Result<Option<String>> {
        Ok(self.table.get(&this)?.authority.clone())
    }

    fn set_authority(&mut self, this: Request, authority: Option<String>) -> SetResult {
        let this = self.admit_text(&this, authority.as_deref(), is_authority)?;
        Ok(this.map(|it| it.authority = authority))
    }

    fn headers(&mut self, this: Request) -> Result<Headers> {
        self.push_immutable(self.table.get(&this)?.message.headers.fields.clone())
    }

    fn drop(&mut self, this: Request) -> Result<()> {
        self.delete(this)
    }
}

pub struct OutgoingResponse {
    pub status: u16,
    pub message: OutgoingMessage,
}

pub type Response = Resource<OutgoingResponse>;

impl types::HostOutgoingResponse for Host {
    fn new(&mut self, headers: Headers) -> Result<Response> {
        let message = OutgoingMessage::new(self, headers, ErrorCode::HttpResponseBodySize)?;
        Ok(self.table.push(OutgoingResponse {
            status: 200,
            message,
        })?)
    }

    fn status_code(&mut self, this: Response) -> Result<u16> {
        Ok(self.table.get(&this)?.status)
    }

    fn set_status_code(&mut self, this: Response, status: u16) -> SetResult {
        let this = self.table.get_mut(&this)?;
        let is_valid = (100..1000).contains(&status);
        Ok(is_valid.then(|| this.status = status).ok_or(()))
    }

    fn headers(&mut self, this: Response) -> Result<Headers> {
        self.push_immutable(self.table.get(&this)?.message.headers.fields.clone())
    }

    fn body(&mut self, this: Response) -> Result<Once<OutgoingBody>> {
        let body = self.table.get_mut(&this)?.message.body.take();
        self.push_once(body)
    }

    fn drop(&mut self, this: Response) -> Result<()> {
        self.delete(this)
    }
}
