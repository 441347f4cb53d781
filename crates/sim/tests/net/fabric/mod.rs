//! Tests virtual networks on whole kernels; the test emulates all hosts.

mod hostile;
mod overlays;
mod queues;
mod reboots;
mod routing;
mod site;
mod switching;
