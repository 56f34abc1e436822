//! The channels between the tasks of one Raft group. Every entry crosses dozens of them, and tokio's are built for
//! many threads that contend: a watch locks eight lists for each change, and a queue spreads over blocks of 32 slots.
//! These take one lock and a few cache lines.

mod mpsc;
mod watch;

pub(crate) use mpsc::Mpsc;
pub(crate) use watch::Watch;

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::async_runtime::mpsc::{Mpsc as _, MpscReceiver, MpscSender};
    use openraft::async_runtime::watch::{Watch as _, WatchReceiver, WatchSender};

    use super::*;

    type Suite = openraft::rt::testing::Suite<crate::tasks::Runtime>;

    #[tokio::test(start_paused = true)]
    async fn the_queue_passes_the_suite_of_openraft() {
        Suite::test_mpsc_recv_empty().await;
        Suite::test_mpsc_recv_channel_closed().await;
        Suite::test_mpsc_weak_sender_wont_prevent_channel_close().await;
        Suite::test_mpsc_weak_sender_upgrade().await;
        Suite::test_mpsc_send().await;
        Suite::test_mpsc_send_to_closed_channel().await;
        Suite::test_mpsc_buffer_size_range().await;
        Suite::test_mpsc_backpressure().await;
    }

    #[tokio::test(start_paused = true)]
    async fn the_watch_passes_the_suite_of_openraft() {
        Suite::test_watch_init_value().await;
        Suite::test_watch_overwrite_init_value().await;
        Suite::test_watch_send_error_no_receiver().await;
        Suite::test_watch_send_if_modified().await;
        Suite::test_watch_wait_until_ge().await;
        Suite::test_watch_wait_until().await;
        Suite::test_watch_changed_marks_as_seen().await;
        Suite::test_watch_borrow_and_update_marks_seen().await;
        Suite::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::test_watch_changed_reports_final_value_before_close().await;
        Suite::test_watch_multiple_borrow_then_changed().await;
        Suite::test_watch_wait_loop_pattern().await;
        Suite::test_watch_multiple_receivers().await;
        Suite::test_watch_subscribe().await;
    }

    #[test]
    fn a_receiver_that_ends_drops_its_messages_and_frees_a_waiting_sender() {
        let (sender, receiver) = Mpsc::channel(1);
        let (respond, mut response) = tokio::sync::oneshot::channel::<()>();
        assert!(matches!(sender.send(Some(respond)).now_or_never(), Some(Ok(()))));
        let mut waiting = Box::pin(sender.send(None));
        assert!((&mut waiting).now_or_never().is_none());

        drop(receiver);
        assert!(matches!((&mut response).now_or_never(), Some(Err(_))));
        assert!(matches!(waiting.now_or_never(), Some(Err(_))));
    }

    /// Each side waits for the other, so one lost wake-up stops both.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wake_up_is_lost_between_threads() {
        const ROUNDS: u32 = 20_000;
        let (requests, mut requested) = Mpsc::channel(1);
        let (responses, mut responded) = Watch::channel(0);
        tokio::spawn(async move {
            while let Some(round) = requested.recv().await {
                responses.send_if_greater(round);
            }
        });

        let asking = async {
            for round in 1..=ROUNDS {
                for _more_than_fit in 0..3 {
                    requests.send(round).await.unwrap();
                }
                responded.wait_until_ge(&round).await.unwrap();
            }
            drop(requests);
            responded.wait_until_ge(&(ROUNDS + 1)).await
        };
        let ended = tokio::time::timeout(std::time::Duration::from_secs(120), asking).await.unwrap();
        assert!(ended.is_err(), "each side has seen the other end");
    }
}
