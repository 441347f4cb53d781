//! Tests of keyboard input and of controller faults.

mod controller;
mod keyboard;
