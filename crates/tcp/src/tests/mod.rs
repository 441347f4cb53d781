//! What TCP promises.

mod churn;
mod hostile;
mod pressure;
mod scenarios;
mod script;
mod simulation;
mod speed;
mod streams;
mod transfer;
