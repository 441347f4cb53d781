//! The shutdown reaches the TPM, even after another command, in bounded time.

use super::*;
use crate::shutdown::{SHUTDOWN_TIMEOUT, shut_down};

const PAUSE: Duration = Duration::from_micros(100);

#[test]
fn shutdown_ends_in_time_even_after_a_pending_command() {
    for defect in [Defect::None, Defect::NeverResponds, Defect::Vanishes(4)] {
        for (interface, is_busy) in [(Tis, false), (Tis, true), (Crb, false), (Crb, true)] {
            let (model, mut port) = open(interface, defect);
            if is_busy {
                port.send(START, &command(200)).unwrap();
            }
            let mut now = START;
            let is_done = shut_down(&mut *port, &mut || {
                now = now + PAUSE;
                model.state().now = now;
                now
            });
            assert_eq!(is_done, defect == Defect::None, "{interface:?} {defect:?}");
            assert!(now <= START + SHUTDOWN_TIMEOUT + PAUSE, "{now}");
        }
    }
}
