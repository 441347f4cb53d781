//! Maps paths to files and commands.

use super::page::{self, Asset};
use crate::subsystem;
use crate::workloads::volumes::directory::client::PROJECTS_PATH;
use rayos_http::Method;

pub(super) const COMMANDS_PATH: &str = "/api/v1";
const IMAGES: &str = "/images/";
const SECRETS: &str = "/secrets/";
const REGISTRY: &str = "/v2/";

pub(super) enum ApiRoute<'a> {
    Asset(&'static Asset),
    /// The raw output of a command.
    Page(&'static subsystem::CommandRoute),
    /// Runs a command. Holds the path after `/api/v1/`, which names the command and its arguments.
    Command(&'a str),
    /// Stores a program under the name that follows `/images/`.
    Image(&'a str),
    /// Stores a secret under the name that follows `/secrets/`.
    Secret(&'a str),
    /// Reads or writes the file whose path follows `/projects/`.
    ProjectFile(&'a str),
    /// Serves an image to another node. Holds the path after `/v2/`.
    Registry(&'a str),
    /// An endless stream of per-second measurements.
    Live,
    /// A WebSocket for commands.
    Terminal,
    OpenApi,
    /// `*`: the server as a whole.
    Server,
    NotFound,
}

pub(super) fn find<'a>(
    path: &'a str,
    accept: Option<&[u8]>,
    pages: &[&'static subsystem::CommandRoute],
) -> ApiRoute<'a> {
    if let Some(asset) = page::find(path) {
        return ApiRoute::Asset(asset);
    }

    // If a page has several formats, use the first that the client accepts.
    let formats = || pages.iter().filter(|page| page.path == path);
    let mut named = formats().filter(|page| is_accepted(page.content_type, accept));
    if let Some(page) = named.next().or_else(|| formats().next()) {
        return ApiRoute::Page(page);
    }

    if let Some(name) = path.strip_prefix(IMAGES) {
        return ApiRoute::Image(name);
    }
    if let Some(name) = path.strip_prefix(SECRETS) {
        return ApiRoute::Secret(name);
    }
    if let Some(path) = path.strip_prefix(PROJECTS_PATH) {
        return ApiRoute::ProjectFile(path);
    }
    if let Some(path) = path.strip_prefix(REGISTRY) {
        return ApiRoute::Registry(path);
    }

    match path.strip_prefix(COMMANDS_PATH) {
        Some("" | "/") => ApiRoute::Command("help/all"),
        Some(rest) => match rest.strip_prefix('/') {
            Some(words) => ApiRoute::Command(words),
            None => ApiRoute::NotFound,
        },
        None if path == "/live" => ApiRoute::Live,
        None if path == "/terminal" => ApiRoute::Terminal,
        None if path == "/openapi.json" => ApiRoute::OpenApi,
        None if path == "*" => ApiRoute::Server,
        None => ApiRoute::NotFound,
    }
}

fn is_accepted(content_type: &str, accept: Option<&[u8]>) -> bool {
    let mut accepted = accept.unwrap_or_default().split(|byte| *byte == b',');
    accepted.any(|accepted| media_type(accepted) == media_type(content_type.as_bytes()))
}

/// Strips the parameters from a media type.
fn media_type(text: &[u8]) -> &[u8] {
    let end = text.iter().position(|byte| *byte == b';');
    text[..end.unwrap_or(text.len())].trim_ascii()
}

impl ApiRoute<'_> {
    /// The `Allow` header line for this route.
    pub(super) const fn allow_header(&self) -> &'static str {
        match self {
            Self::Command(_) => "Allow: GET, HEAD, POST, PUT, OPTIONS\r\n",
            Self::Image(_) | Self::Secret(_) => "Allow: PUT, OPTIONS\r\n",
            Self::ProjectFile(_) => "Allow: GET, HEAD, PUT, OPTIONS\r\n",
            _ => "Allow: GET, HEAD, OPTIONS\r\n",
        }
    }

    /// The error message for a method that is not allowed.
    pub(super) const fn method_error(&self) -> &'static str {
        match self {
            Self::Command(_) => "method not allowed; commands accept only GET, HEAD, POST and PUT",
            Self::Image(_) | Self::Secret(_) => "method not allowed; this path accepts only PUT",
            Self::ProjectFile(_) => "method not allowed; this path accepts only GET, HEAD and PUT",
            _ => "method not allowed; this path accepts only GET and HEAD",
        }
    }

    pub(super) const fn allows(&self, method: Method) -> bool {
        match method {
            Method::Options => true,
            Method::Put => matches!(
                self,
                Self::Command(_) | Self::Image(_) | Self::Secret(_) | Self::ProjectFile(_)
            ),
            Method::Get | Method::Head => !matches!(self, Self::Image(_) | Self::Secret(_)),
            Method::Post => matches!(self, Self::Command(_)),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: subsystem::CommandRoute = subsystem::CommandRoute {
        path: "/metrics",
        line: "open",
        content_type: "application/openmetrics-text; version=1.0.0",
    };
    const PLAIN: subsystem::CommandRoute = subsystem::CommandRoute {
        line: "plain",
        content_type: "text/plain; version=0.0.4",
        ..OPEN
    };

    #[test]
    fn a_page_is_served_in_a_format_that_the_client_accepts() {
        let line = |accept: Option<&str>| {
            let accept = accept.map(str::as_bytes);
            match find("/metrics", accept, &[&OPEN, &PLAIN]) {
                ApiRoute::Page(page) => page.line,
                _ => "",
            }
        };
        let prometheus =
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3,*/*;q=0.2";
        assert_eq!([None, Some("*/*"), Some(prometheus)].map(line), ["open"; 3]);
        assert_eq!(line(Some("text/html, text/plain;version=0.0.4")), "plain");
    }
}
