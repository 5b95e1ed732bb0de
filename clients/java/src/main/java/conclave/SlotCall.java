package conclave;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Semaphore;

/** The work for one grant of a slot, and the resignation that follows it. */
final class SlotCall {
  /** How long the work of a lost slot may delay what follows it. */
  private static final long GRACE = 1_000;

  final Slot slot;
  final Interruption interruption = new Interruption();

  /** Done once its work has ended, or will never start. */
  final CompletableFuture<Void> returned = new CompletableFuture<>();

  final CompletableFuture<Void> resigned = new CompletableFuture<>();

  SlotCall(Slot slot) {
    this.slot = slot;
    slot.ended.thenRun(interruption::request);
  }

  /** Runs a step of the call on another thread, or ends the call if that fails. */
  void launch(Executor threads, Runnable step) {
    try {
      threads.execute(
          () -> {
            try {
              step.run();
            } catch (Error e) {
              giveUp(e);
            }
          });
    } catch (OutOfMemoryError noThread) {
      giveUp(noThread);
    }
  }

  /** Runs the work once it has the only permit for its index, and then resigns. */
  void run(Slots.Work work, Semaphore turn) {
    try {
      if (Time.uninterruptibly(() -> Time.acquire(turn, GRACE))) {
        Throwable failure;
        Blocks.enter(slot);
        try {
          failure = slot.isSteppingDown() ? null : interruption.run(() -> work.serve(slot));
        } finally {
          turn.release();
        }
        afterWork(failure);
      } else {
        Log.warn("giving up " + slot.name() + ", since its earlier call is still running");
      }
    } finally {
      returned.complete(null);
      resign();
    }
  }

  /** The slot must not stay owned with nobody serving it. This needs no memory. */
  private void giveUp(Error failure) {
    slot.session.abandonIfBroken(failure);
    returned.complete(null);
    resigned.complete(null);
  }

  private void afterWork(Throwable failure) {
    boolean isLost = slot.loss().filter(it -> it.reason() != Loss.Reason.RELEASED).isPresent();
    boolean isExpected =
        failure instanceof InterruptedException && interruption.isRequested()
            || failure instanceof ConclaveException && isLost;
    if (failure != null && !isExpected) {
      Time.uninterruptibly(() -> Failure.of(failure)).log("the work of " + slot.name() + " failed");
    }
    if (!isLost) {
      // Unless it was asked for, the slot may be granted again at once.
      Time.outwait(Background.completeAfter(Client.RETRY_PAUSE, slot.asked.copy()));
    }
  }

  private void resign() {
    // The work may have left an interrupt, after which closing would not wait.
    Thread.interrupted();
    try {
      slot.close();
    } catch (LockLostException e) {
      // The loss of a session is logged once, not for each slot.
      if (slot.session.loss() == null) {
        Log.warn(e.getMessage());
      }
    } finally {
      resigned.complete(null);
    }
  }
}
