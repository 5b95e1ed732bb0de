import { jest } from "@jest/globals";
import * as conclave from "conclave-client";
import scenario from "./scenario.cjs";

test("real timers", () => scenario(conclave));

test("fake timers", () => {
  jest.useFakeTimers();
  return scenario(conclave, jest.advanceTimersByTime);
});
