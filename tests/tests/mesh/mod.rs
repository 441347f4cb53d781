//! Load balancers and the service mesh.

mod clients;
mod pressure;
mod tls;
