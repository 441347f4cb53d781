//! Load balancers and the service mesh.

mod balancer;
mod overload;
