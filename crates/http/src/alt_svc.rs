//! Advertises HTTP/3 to TLS clients (RFC 7838).

use rayos_base::fixed::Text;

/// The port as the client sees it, which differs from ours under port forwarding.
#[derive(Clone, Copy)]
pub struct AltSvc(u16);

impl AltSvc {
    /// `host` is the request's `Host` header.
    pub fn of(host: &str) -> Self {
        let port = host
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok());
        Self(port.unwrap_or(443))
    }

    pub fn line(self) -> Text<32> {
        Text::format(format_args!("Alt-Svc: h3=\":{}\"\r\n", self.0))
    }
}
