//! Load balancers and the service mesh.

mod balancer;
mod overload;
mod virtual_hosts;
