package conclave;

import java.util.concurrent.CompletableFuture;

/** The work for one grant of a slot, and the resignation that follows it. */
final class SlotCall {
  final Slot slot;
  final Interruption interruption = new Interruption();

  /** Done once the next call for its index may start. */
  final CompletableFuture<Void> returned = new CompletableFuture<>();

  final CompletableFuture<Void> resigned = new CompletableFuture<>();

  SlotCall(Slot slot) {
    this.slot = slot;
    slot.ended.thenRun(interruption::request);
  }

  /** Runs the work on another thread, once the earlier call for its index has returned. */
  void start(Slots.Work work, ContextLoader loader, CompletableFuture<?> earlier) {
    try {
      loader.execute(() -> run(work, earlier));
    } catch (OutOfMemoryError noThread) {
      // The slot must not stay owned with nobody serving it.
      slot.session.abandon(noThread);
      returned.complete(null);
      resigned.complete(null);
    }
  }

  private void run(Slots.Work work, CompletableFuture<?> earlier) {
    try {
      Time.outwait(earlier);
      if (!slot.isSteppingDown()) {
        afterWork(interruption.run(() -> work.serve(slot)));
      }
    } finally {
      returned.complete(null);
      resign();
    }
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
      // Unless it was asked for, the slot is granted again at once.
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
