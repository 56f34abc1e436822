//! The library as a dependency of projects outside the checkout.

#[test]
#[ignore = "test-long: needs clone"]
fn projects_outside_the_checkout_build_by_the_page() {
    let package = std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the test");
    let status = std::process::Command::new(format!("{package}/tests/outside/run")).status();
    assert!(status.expect("the script starts").success());
}
