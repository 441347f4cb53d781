//! Load balancers and the service mesh.

mod interop;
mod pressure;
