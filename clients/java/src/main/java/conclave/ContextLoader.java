package conclave;

/** The context class loader with which the application's code runs on the client's threads. */
record ContextLoader(ClassLoader loader) {
  static ContextLoader current() {
    return new ContextLoader(Thread.currentThread().getContextClassLoader());
  }

  static ContextLoader of(Object code) {
    return new ContextLoader(code.getClass().getClassLoader());
  }

  /**
   * The other one, if this is only the JVM's default. The common pool has that even in an
   * executable jar, where it cannot see the application.
   */
  ContextLoader or(ContextLoader other) {
    boolean isDefault = loader == null || loader == ClassLoader.getSystemClassLoader();
    return isDefault && other.loader != null ? other : this;
  }

  void run(Runnable code) {
    Thread thread = Thread.currentThread();
    ClassLoader previous = thread.getContextClassLoader();
    thread.setContextClassLoader(loader);
    try {
      code.run();
    } finally {
      thread.setContextClassLoader(previous);
    }
  }

  /** Runs the code on one of the client's threads. */
  void execute(Runnable code) {
    Background.THREADS.execute(() -> run(code));
  }
}
