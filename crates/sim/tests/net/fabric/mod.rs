//! Virtual networks of whole kernels, with the test as every host.

mod hostile;
mod overlays;
mod queues;
mod reboots;
mod routing;
mod site;
mod switching;
