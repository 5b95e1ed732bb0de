// The login form, which replaces the console while the cluster asks for a user.

import { hasLeader, logIn, messageOf } from "./api.js";
import { html } from "./html.js";

/** @type {(hasEnded: boolean) => View} */
export const loginView = (hasEnded) => html`
  <main class="alone">
    <form class="card login" @submit=${submit}>
      <h1><img src="icon.svg" alt="" width="32" height="32">Log in to Conclave</h1>
      <label>User <input name="name" required autofocus autocomplete="username" autocapitalize="off" spellcheck="false"></label>
      <label>Password <input name="password" type="password" required autocomplete="current-password"></label>
      <output class="problem" role="alert" name="problem" .value=${hasEnded ? "Your login has ended." : ""}></output>
      <button class="primary">Log in</button>
    </form>
  </main>`;

/** @param {SubmitEvent & {target: HTMLFormElement}} event */
async function submit(event) {
  event.preventDefault();
  const form = event.target;
  const fields = new FormData(form);
  form.problem.value = "";
  try {
    if (!(await hasLeader())) {
      throw new Error(
        "this member has no leader, so nobody can log in. A majority of the members is down or unreachable",
      );
    }
    await logIn(String(fields.get("name")), String(fields.get("password")));
    // Nothing of an earlier user's remains.
    location.reload();
  } catch (error) {
    if (messageOf(error).includes("is not enabled")) location.reload();
    form.problem.value = messageOf(error);
  }
}
