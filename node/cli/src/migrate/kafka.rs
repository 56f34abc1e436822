//! Migration from Kafka.

pub async fn run(_context: &super::Context, _verb: &super::Verb) -> anyhow::Result<std::process::ExitCode> {
    anyhow::bail!("this build cannot migrate from Kafka")
}
