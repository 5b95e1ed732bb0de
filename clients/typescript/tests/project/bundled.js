import * as conclave from "conclave-client";

// The scenario stays outside the bundle, since an ES module cannot contain its calls of `require`.
import("./scenario.cjs").then((it) => it.default(conclave)).then(() => console.log("passed"));
