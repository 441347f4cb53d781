//! A `wasi:http` handler that does what the path says: `/ROUTE/ARGUMENT`.

use std::io::{self, Read};

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::outgoing_handler;
use wasip2::http::types::{
    ErrorCode, Fields, IncomingBody, IncomingRequest, IncomingResponse, OutgoingBody,
    OutgoingRequest, OutgoingResponse, ResponseOutparam, Scheme,
};

struct Routes;
wasip2::http::proxy::export!(Routes);

impl Guest for Routes {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        let path = request.path_with_query().unwrap();
        let (route, argument) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
        match route {
            "" => respond(out, 200, &mut &b"hello"[..]),
            "echo" => forward(out, 200, request.consume().unwrap()),
            "trap" => std::process::abort(),
            "fetch" => match fetch(argument) {
                Ok(response) => forward(out, response.status(), response.consume().unwrap()),
                Err(ErrorCode::HttpRequestDenied) => respond(out, 403, &mut &b"denied"[..]),
                Err(error) => respond(out, 500, &mut error.to_string().as_bytes()),
            },
            _ => respond(out, 404, &mut io::empty()),
        }
    }
}

fn fetch(authority: &str) -> Result<IncomingResponse, ErrorCode> {
    let request = OutgoingRequest::new(Fields::new());
    request.set_scheme(Some(&Scheme::Http)).unwrap();
    request.set_authority(Some(authority)).unwrap();
    request.set_path_with_query(Some("/")).unwrap();
    let response = outgoing_handler::handle(request, None)?;
    response.subscribe().block();
    response.get().unwrap().unwrap()
}

fn forward(out: ResponseOutparam, status: u16, body: IncomingBody) {
    respond(out, status, &mut body.stream().unwrap());
}

fn respond(out: ResponseOutparam, status: u16, content: &mut dyn Read) {
    let response = OutgoingResponse::new(Fields::new());
    response.set_status_code(status).unwrap();
    let body = response.body().unwrap();
    ResponseOutparam::set(out, Ok(response));
    let stream = body.write().unwrap();
    let mut buffer = [0; 4096];
    while let length @ 1.. = content.read(&mut buffer).unwrap() {
        stream.blocking_write_and_flush(&buffer[..length]).unwrap();
    }
    drop(stream);
    OutgoingBody::finish(body, None).unwrap();
}
