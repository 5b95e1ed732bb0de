"""A task and its worker. Go's example has the same task, and either can run the other's.

python tasks.py work QUEUE
python tasks.py greet QUEUE NAME TIMES
"""

import signal
import sys
import threading
from dataclasses import dataclass

import conclave.tasks

app = conclave.tasks.App(queue="greetings")


@dataclass
class Reply:
    text: str
    language: str


@app.task
def greet(name: str, times: int) -> Reply:
    return Reply(" ".join([f"hello {name}"] * times), "python")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["work", queue]:
            stop = threading.Event()
            signal.signal(signal.SIGTERM, lambda *_: stop.set())
            app.work(queue, stop=stop)
        case ["greet", queue, name, times]:
            reply = greet.using(queue=queue).enqueue(name, int(times)).get(timeout=60)
            print(f"{reply.language}: {reply.text}")
        case _:
            sys.exit(__doc__)
