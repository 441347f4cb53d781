//! Device initialisation and feature negotiation (virtio 1.2, 3.1.1).

use super::features::*;
use super::transport::{StartError, Transport};

/// Negotiates the features of a device that has just been reset.
///
/// Returns the features that both sides support, out of `wanted` and all of `required`. The
/// caller sets up the queues next, then calls `finish`.
pub(crate) fn negotiate(
    transport: &mut dyn Transport,
    wanted: u64,
    required: &[(u64, &'static str)],
) -> Result<u64, StartError> {
    match transport.status() {
        STATUS_GONE => return Err(StartError::Gone),
        0 => {}
        _ => return Err(StartError::ResetTimeout),
    }
    transport.set_status(STATUS_ACKNOWLEDGE);
    transport.set_status(STATUS_ACKNOWLEDGE | STATUS_DRIVER);
    let offered = transport.offered_features();
    if offered & VERSION_1 == 0 {
        return Err(StartError::Lacks(
            "virtio 1 support; attach it with disable-legacy=on",
        ));
    }
    let mut accepted = offered & (wanted | VERSION_1);
    for (feature, name) in required {
        if offered & feature == 0 {
            return Err(StartError::Lacks(name));
        }
        accepted |= feature;
    }
    transport.accept_features(accepted);
    transport.set_status(STATUS_ACKNOWLEDGE | STATUS_DRIVER | STATUS_FEATURES_OK);
    match transport.status() {
        STATUS_GONE => Err(StartError::Gone),
        status if status & STATUS_FEATURES_OK == 0 => Err(StartError::FeaturesRefused),
        _ => Ok(accepted),
    }
}

/// Sets DRIVER_OK.
pub(crate) fn finish(transport: &mut dyn Transport) {
    transport
        .set_status(STATUS_ACKNOWLEDGE | STATUS_DRIVER | STATUS_FEATURES_OK | STATUS_DRIVER_OK);
}
