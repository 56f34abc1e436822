// The loads that run on Kafka's Java client: `Main BOOTSTRAP VERB ARGUMENT...`.
// A measured load prints `begin`, `end` and a JSON report. The first failure of any thread ends the program.

import java.util.concurrent.Callable;

public final class Main {
  private Main() {}

  public static void main(String[] words) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, failure) -> fail(failure));

    Servers servers = new Servers(words[0]);
    switch (words[1]) {
      case "version" -> servers.setTransactionVersion(Short.parseShort(words[2]));
      case "produce-singly" -> Plain.produceSingly(servers, words[2], number(words[3]), number(words[4]));
      case "consume-repeatedly" -> Plain.consumeRepeatedly(servers, words[2], number(words[3]));
      case "count" -> Backlog.count(servers, words[2], number(words[3]));
      case "fill" -> Backlog.fill(servers, words[2]);
      case "drain" -> Backlog.drain(servers, words[2], words[3], number(words[4]));
      case "commits" -> new Commits(servers, words[2], number(words[3]), number(words[4])).run(number(words[5]));
      case "share-fill" -> new Shares(servers, words[2]).fill(number(words[3]), number(words[4]));
      case "share-drain" -> new Shares(servers, words[2]).drain(number(words[3]), number(words[4]), number(words[5]));
      case "share-latency" -> new Shares(servers, words[2]).latency(number(words[3]), number(words[4]));
      case "share-pause" -> new Shares(servers, words[2]).pause(words[3], number(words[4]));
      default -> throw new IllegalArgumentException("there is no verb " + words[1]);
    }
    // Closing the clients would only cost time.
    System.exit(0);
  }

  private static int number(String word) {
    return Integer.parseInt(word);
  }

  static void fail(Throwable failure) {
    System.out.println(failure);
    Runtime.getRuntime().halt(1);
  }

  static void await(String what, Callable<Boolean> hasCome) throws Exception {
    long deadline = System.nanoTime() + Servers.STALL_TIMEOUT.toNanos();
    while (!hasCome.call()) {
      if (System.nanoTime() > deadline) {
        throw new AssertionError(what + " did not come");
      }
      Thread.sleep(100);
    }
  }

  static void expect(String what, long found, long expected) {
    if (found != expected) {
      throw new AssertionError(what + " is " + found + ", and should be " + expected);
    }
  }
}
