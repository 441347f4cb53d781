//! Answers a registry's 401 challenge with Basic or Bearer authentication.

use crate::clients::commands::get;
use crate::clients::report;
use crate::subsystem::TaskContext;
use alloc::format;
use alloc::string::String;
use rayos_base::failure::Failure;
use rayos_http::Url;
use rayos_http::websocket::base64;
use serde_json::Value;

/// Builds the `Authorization` header line for a bearer token.
pub fn bearer(token: &[u8]) -> Option<String> {
    let is_valid = token.iter().all(u8::is_ascii_graphic);
    is_valid.then(|| {
        format!(
            "Authorization: Bearer {}\r\n",
            String::from_utf8_lossy(token)
        )
    })
}

/// Builds the Basic `Authorization` header line for `USER:PASSWORD`.
pub fn basic(login: &[u8]) -> Option<String> {
    let is_valid = login.contains(&b':');
    is_valid.then(|| format!("Authorization: Basic {}\r\n", base64(login)))
}

/// Returns the header line to retry with, if the challenge is supported. `login` comes from `basic`.
pub async fn answer_challenge(
    cx: &mut TaskContext,
    registry: &Url,
    challenge: &str,
    login: Option<&str>,
) -> Result<Option<String>, Failure> {
    let (scheme, parameters) = challenge.split_once(' ').unwrap_or((challenge, ""));
    if scheme.eq_ignore_ascii_case("basic") {
        return Ok(login.map(String::from));
    }
    let Some(url) = token_url(parameters) else {
        return Ok(None);
    };
    if registry.is_https && !url.is_https {
        return Err("the registry's token server does not use HTTPS".into());
    }
    let fetched = get(cx, url, None, login.unwrap_or_default()).await?;
    match fetched.result() {
        Some(Err(error)) => return Err(report::failure(error, &fetched).into()),
        Some(Ok(facts)) if facts.status != 200 => {
            return Err(Failure::new(format_args!(
                "the token server answered {}; check the image's name and --login",
                facts.status
            )));
        }
        _ => {}
    }
    let body: Value = serde_json::from_slice(fetched.preview()).unwrap_or_default();
    let token = body["token"].as_str().or(body["access_token"].as_str());
    let line = token.and_then(|it| bearer(it.as_bytes()));
    Ok(Some(line.ok_or("the token server sent no valid token")?))
}

/// Builds the token URL from parameters such as
/// `realm="https://a.example/token",service="a",scope="repository:b:pull"`.
pub fn token_url(parameters: &str) -> Option<Url> {
    let value = |name: &str| {
        Some(
            parameters
                .split_once(&format!("{name}=\""))?
                .1
                .split_once('"')?
                .0,
        )
    };
    let mut url = String::from(value("realm").filter(|it| it.contains("://"))?);
    for (name, value) in ["service", "scope"]
        .into_iter()
        .filter_map(|it| Some((it, value(it)?)))
    {
        let separator = if url.contains('?') { '&' } else { '?' };
        url += &format!("{separator}{name}=");
        for byte in value.bytes() {
            match byte.is_ascii_alphanumeric() || b"-_.:/,".contains(&byte) {
                true => url.push(byte.into()),
                false => url += &format!("%{byte:02X}"),
            }
        }
    }
    Url::parse(&url).ok()
}
