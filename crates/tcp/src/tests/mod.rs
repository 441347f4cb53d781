//! Tests of the TCP stack.

mod churn;
mod hostile;
mod pressure;
mod scenarios;
mod script;
mod simulation;
mod speed;
mod streams;
mod transfer;
