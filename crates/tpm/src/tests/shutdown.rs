//! The shutdown reaches the TPM, even after another command, in bounded time.

use super::crb_model::{self, CrbModel};
use super::tis_model::{self, TisModel};
use super::{Model, command};
use crate::crb::Crb;
use crate::shut_down;
use crate::shutdown::SHUTDOWN_TIMEOUT;
use crate::tis::Tis;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::TpmPort;
use std::boxed::Box;

const START: Instant = Instant::from_nanos(1_000_000_000);
const PAUSE: Duration = Duration::from_micros(100);

/// Returns whether the shutdown succeeded, and its duration.
fn run_shutdown(port: &mut dyn TpmPort, model: &dyn Model) -> (bool, Duration) {
    let mut now = START;
    let mut later = || {
        now = now + PAUSE;
        model.set_now(now);
        now
    };
    let is_done = shut_down(port, &mut later);
    (is_done, now.since(START))
}

fn both(
    tis_defect: tis_model::Defect,
    crb_defect: crb_model::Defect,
) -> [(Box<dyn TpmPort>, Box<dyn Model>); 2] {
    let (tis, crb) = (TisModel::new(tis_defect, 1), CrbModel::new(crb_defect, 1));
    let (tis_port, crb_port) = (Tis::open(tis.clone()), Crb::open(crb.clone()));
    [
        (Box::new(tis_port.unwrap()), Box::new(tis)),
        (Box::new(crb_port.unwrap()), Box::new(crb)),
    ]
}

#[test]
fn shutdown_succeeds_even_after_a_pending_command() {
    for is_busy in [false, true] {
        for (mut port, model) in both(tis_model::Defect::None, crb_model::Defect::None) {
            if is_busy {
                port.send(START, &command(200)).unwrap();
            }
            let (is_done, took) = run_shutdown(&mut *port, &*model);
            assert!(is_done && took < SHUTDOWN_TIMEOUT, "{took}");
        }
    }
}

#[test]
fn shutdown_of_a_silent_tpm_times_out() {
    let defects = (
        tis_model::Defect::NeverResponds,
        crb_model::Defect::NeverResponds,
    );
    for is_busy in [false, true] {
        for (mut port, model) in both(defects.0, defects.1) {
            if is_busy {
                port.send(START, &command(200)).unwrap();
            }
            let (is_done, took) = run_shutdown(&mut *port, &*model);
            assert!(
                !is_done && took.as_millis() <= SHUTDOWN_TIMEOUT.as_millis(),
                "{took}"
            );
        }
    }
    let defects = (
        tis_model::Defect::Vanishes(4),
        crb_model::Defect::Vanishes(4),
    );
    for (mut port, model) in both(defects.0, defects.1) {
        assert!(!run_shutdown(&mut *port, &*model).0);
    }
}
