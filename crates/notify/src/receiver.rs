//! Receivers in the configuration, and their secrets.

use crate::ALERT_RECEIVERS_MAX;
use crate::error::DeliveryError;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::quantity::parse_duration;
use rayos_base::time::Duration;
use rayos_base::token::REDACTED;
use rayos_config::{Configuration, Kind, Resource, ResourceError};
use rayos_http::Url;
use rayos_monitoring::alert::rule::Severity;
use serde::{Deserialize, Serialize};

const RECIPIENTS_MAX: usize = 8;
const REPLY_CHARS_SHOWN: usize = 200;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ReceiverKind {
        Mail => "mail",
        Ntfy => "ntfy",
        Slack => "slack",
        Discord => "discord",
        Webhook => "webhook",
        Heartbeat => "heartbeat",
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReceiverConfig {
    pub kind: String,
    pub severity: Option<String>,
    pub from: Option<String>,
    pub to: Vec<String>,
    pub every: Option<String>,
}

impl Resource for ReceiverConfig {
    const KIND: Kind = Kind::named("receiver");
}

impl ReceiverConfig {
    fn kind(&self) -> Result<ReceiverKind, &'static str> {
        ReceiverKind::parse(&self.kind)
            .ok_or("invalid kind; expected mail, ntfy, slack, discord, webhook or heartbeat")
    }

    fn severity_min(&self) -> Result<Severity, &'static str> {
        let name = self.severity.as_deref().unwrap_or("warning");
        Severity::parse(name).ok_or("invalid severity; expected info, warning or critical")
    }

    fn interval(&self) -> Result<Duration, &'static str> {
        let allowed = Duration::from_secs(10)..=Duration::from_secs(86_400);
        let interval = parse_duration(self.every.as_deref().unwrap_or("1m"));
        interval
            .filter(|it| allowed.contains(it))
            .ok_or("invalid interval; expected 10s to 24h")
    }

    fn check(&self) -> Result<(), &'static str> {
        self.severity_min()?;
        self.interval()?;
        let mut addresses = self.to.iter().chain(&self.from);
        if self.kind()? != ReceiverKind::Mail {
            if addresses.next().is_some() {
                return Err("only mail has --to and --from");
            }
        } else if !(1..=RECIPIENTS_MAX).contains(&self.to.len()) {
            return Err("mail needs 1 to 8 recipients; use --to");
        } else if !addresses.all(|it| is_mail_address(it)) {
            return Err("invalid address; expected one such as ada@example.org");
        }
        Ok(())
    }
}

/// Accepts only what is safe in an SMTP command and in a header.
fn is_mail_address(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_+='".contains(&byte);
    let is_part = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
    let (user, domain) = text.split_once('@').unwrap_or_default();
    text.len() <= 254 && is_part(user) && is_part(domain)
}

/// The URL is among them, because that of a webhook is its only secret.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ReceiverSecrets {
    url: String,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) token: String,
}

impl Resource for ReceiverSecrets {
    const KIND: Kind = Kind::named("receiver-secret").secret();
}

impl ReceiverSecrets {
    /// Parses lines of `NAME = VALUE`. A URL needs no name.
    pub fn parse(file: &[u8]) -> Result<Self, &'static str> {
        const USAGE: &str = "the file must have a URL, and may have lines user = ..., password = ... and token = ...";
        let mut secrets = Self::default();
        for line in str::from_utf8(file).or(Err(USAGE))?.lines() {
            let (name, value) = line.split_once('=').unwrap_or((line, ""));
            match name.trim() {
                "" => {}
                "url" => secrets.url = value.trim().into(),
                "user" => secrets.user = value.trim().into(),
                "password" => secrets.password = value.trim().into(),
                "token" => secrets.token = value.trim().into(),
                _ if name.contains("://") => secrets.url = line.trim().into(),
                _ => return Err(USAGE),
            }
        }
        if secrets.url.is_empty() {
            return Err(USAGE);
        }
        Ok(secrets)
    }
}

/// A receiver whose settings are valid.
#[derive(Clone, PartialEq)]
pub struct AlertReceiver {
    pub name: String,
    pub kind: ReceiverKind,
    pub severity_min: Severity,
    /// The time between heartbeats.
    pub interval: Duration,
    /// For mail, `is_https` means that TLS begins at once, and not with STARTTLS.
    pub url: Url,
    pub(crate) config: ReceiverConfig,
    pub(crate) secrets: ReceiverSecrets,
}

impl AlertReceiver {
    pub fn new(
        name: &str,
        config: ReceiverConfig,
        secrets: ReceiverSecrets,
    ) -> Result<Self, &'static str> {
        config.check()?;
        let kind = config.kind()?;
        let is_mail = kind == ReceiverKind::Mail;
        let url = if is_mail {
            parse_mail_url(&secrets.url)?
        } else {
            Url::parse(&secrets.url)?
        };

        let has_credentials = !secrets.password.is_empty() || !secrets.token.is_empty();
        if has_credentials && !is_mail && !url.is_https {
            return Err("a password or token needs https");
        }
        if secrets.user.is_empty() != secrets.password.is_empty() {
            return Err("a login needs both user and password");
        }
        if !secrets.token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("a token has no spaces and only ASCII characters");
        }

        Ok(Self {
            name: name.into(),
            kind,
            severity_min: config.severity_min()?,
            interval: config.interval()?,
            url,
            config,
            secrets,
        })
    }

    /// Providers accept mail only from the account that has logged in.
    pub(crate) fn sender_address(&self) -> &str {
        let login = Some(&self.secrets.user).filter(|it| is_mail_address(it));
        let sender = self.config.from.as_ref().or(login);
        sender.or(self.config.to.first()).map_or("", String::as_str)
    }

    /// Describes an error to an admin, in the server's own words.
    pub fn explain(&self, error: &DeliveryError) -> String {
        let mut reply = error.reply.replace(char::is_control, " ");
        let path = self.url.path.split('?').next().unwrap_or_default();
        let secrets = &self.secrets;
        for secret in [
            &*self.url.path,
            path,
            secrets.password.as_str(),
            secrets.token.as_str(),
        ] {
            if secret.len() > 1 {
                reply = reply.replace(secret, REDACTED);
            }
        }
        let text = format!("{} {reply:.REPLY_CHARS_SHOWN$}", error.reason);
        text.trim_end().into()
    }
}

fn parse_mail_url(text: &str) -> Result<Url, &'static str> {
    let (scheme, port, server) = match text.trim_end_matches('/').split_once("://") {
        Some(("smtp", server)) => ("http", 587, server),
        Some(("smtps", server)) => ("https", 465, server),
        _ => return Err("mail needs the URL smtp://HOST[:PORT] or smtps://HOST[:PORT]"),
    };
    let mut url = Url::parse(&format!("{scheme}://{server}"))?;
    if !server.ends_with(&format!(":{}", url.port)) {
        url.port = port;
    }
    Ok(url)
}

/// Leaves out the secrets, because a file of the configuration does not have them.
pub fn check_receivers(config: &Configuration) -> Result<(), ResourceError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    for (index, (name, receiver)) in config.all::<ReceiverConfig>().enumerate() {
        let error = |reason: &str| config.error::<ReceiverConfig>(name, reason);
        if index >= ALERT_RECEIVERS_MAX {
            return Err(error("too many receivers; see monitor receiver remove"));
        }
        if !(1..=32).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(error("invalid name; use up to 32 letters, digits, - and _"));
        }
        receiver.check().map_err(error)?;
    }
    Ok(())
}

/// Returns the receivers that can be used, and adds errors for the others.
pub fn load_receivers(
    config: &Configuration,
    errors: &mut Vec<ResourceError>,
) -> Vec<AlertReceiver> {
    let mut receivers = Vec::new();
    for (name, settings) in config.all::<ReceiverConfig>() {
        let secrets = config
            .get::<ReceiverSecrets>(name)
            .ok_or("its URL is missing; see monitor receiver add");
        match secrets.and_then(|secrets| AlertReceiver::new(name, settings, secrets)) {
            Ok(receiver) => receivers.push(receiver),
            // Blaming the secret lets a file be applied before its secrets are entered.
            Err(reason) => errors.push(config.error::<ReceiverSecrets>(name, reason)),
        }
    }
    receivers
}
