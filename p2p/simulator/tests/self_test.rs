//! Runs the simulator's test of itself. It needs a process of its own, in which the functions of libc are replaced.

use std::process::Command;

#[test]
fn woken_tasks_run_at_once() {
    let program = env!("CARGO_BIN_EXE_nsn-simulator");
    let output = Command::new(program).arg("self-test").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
