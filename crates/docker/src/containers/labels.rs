//! A container's labels, the options that they stand for, and its name.

use crate::{ApiError, json};
use alloc::format;
use alloc::string::String;
use rayos_base::digest::Hex;
use rayos_base::failure::excerpt;
use rayos_base::sorted::SortedMap;
use rayos_service_spec::network::MetricsEndpoint;
use rayos_service_spec::options::OptionSet;
use rayos_service_spec::{ServiceSpec, SpecError, TextForm};
use serde_json::Value;

pub const PROJECT_LABEL: &str = "com.docker.compose.project";
/// Compose finds and describes its containers by these labels.
pub const COMPOSE_LABEL_PREFIX: &str = "com.docker.compose.";
const STEM_BYTES_MAX: usize = 16;
/// The options of `schedule run` for which Docker has no field.
const LABEL_OPTIONS: &str = "bandwidth, bucket, connect, disk, gpus, group, handler, health, http-port, key-prefix, \
    lan-ip, liveness, node, placement, priority, readiness, scrape, secret, startup, tenant";

/// Returns the labels of the image and of the request.
pub fn merged_labels(body: &Value, image: &Value) -> Result<SortedMap<String, String>, ApiError> {
    let mut labels = SortedMap::from_iter(json::pairs(image, "Labels")?);
    // An image that Compose has built names its project, whose `down` would then remove this container.
    labels.retain(|key, _| !key.starts_with(COMPOSE_LABEL_PREFIX));
    labels.extend(json::pairs(body, "Labels")?);
    Ok(labels)
}

/// Applies the labels for Prometheus, and the labels `rayos.OPTION` and `rayos.OPTION.SUFFIX`, whose values are in the
/// shell's syntax. The labels of an image do not count, because the image could grant itself secrets.
pub(super) fn apply_labels(body: &Value, spec: &mut ServiceSpec) -> Result<(), ApiError> {
    let labels = json::pairs(body, "Labels")?;
    spec.network.metrics = metrics_endpoint(&|name| {
        let (_, value) = labels.iter().find(|(key, _)| key == name)?;
        Some(value.clone())
    })?;

    for (key, value) in &labels {
        let Some(rest) = key.strip_prefix("rayos.") else {
            continue;
        };
        let option = rest.split('.').next().unwrap_or_default();
        if LABEL_OPTIONS.split(", ").all(|it| it != option) {
            return Err(ApiError::bad_request(format!(
                "unknown label {}; the options are {LABEL_OPTIONS}",
                excerpt(key)
            )));
        }
        spec.apply_option(
            &format!("--{option}"),
            Some(value.as_str()),
            OptionSet::Scheduled,
        )?;
    }
    Ok(())
}

/// Returns the endpoint that the labels `prometheus.io/...` stand for, with the defaults of Prometheus.
fn metrics_endpoint(
    label: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<MetricsEndpoint>, SpecError> {
    if label("prometheus.io/scrape").as_deref() != Some("true") {
        return Ok(None);
    }

    let port = label("prometheus.io/port").unwrap_or("80".into());
    let path = label("prometheus.io/path").unwrap_or("metrics".into());
    let path = format!("/{}", path.trim_start_matches('/'));
    let invalid = || SpecError::invalid("metrics", &format!("{port}{path}"));
    let endpoint = MetricsEndpoint {
        port: port.parse().map_err(|_| invalid())?,
        path: path.clone(),
    };
    if !endpoint.is_valid() {
        return Err(invalid());
    }
    Ok(Some(endpoint))
}

/// Names a container after its image, such as `nginx-1f2e3d4c`.
pub fn generated_name(image: &str, random: &[u8]) -> String {
    let repository = image.rsplit('/').next().unwrap_or_default();
    let letters = repository.chars().take_while(char::is_ascii_alphanumeric);
    let mut stem = String::from_iter(letters.take(STEM_BYTES_MAX));
    if stem.is_empty() {
        stem += "container";
    }
    format!("{stem}-{}", Hex(random))
}
