// Changes to users and roles.

import { etcd } from "../api.js";
import { html } from "../html.js";
import { visible } from "../text/bytes.js";
import { name } from "../widgets/basics.js";
import { ask, choice, field } from "../widgets/dialog.js";
import { permissionText, RESOURCES, rangeOf } from "./permissions.js";

const passwordFields = () => [
  field("Password", "password", { type: "password" }),
  field("Repeat the password", "repeated", { type: "password" }),
];

/** @type {(entered: (name: string) => string) => string} */
const passwordOf = (entered) => {
  if (entered("password") !== entered("repeated")) throw new Error("the passwords differ");
  return entered("password");
};

/** @type {(title: View, effect: string, confirm: string, method: AuthChange, request: object) => void} */
const takeAway = (title, effect, confirm, method, request) =>
  ask({
    title,
    body: html`<p>${effect}</p>`,
    confirm,
    isRisky: true,
    run: () => etcd(method, request).then(() => `${confirm}d.`),
  });

export const addUser = () =>
  ask({
    title: "Add a user",
    body: [field("Name", "name"), passwordFields()],
    confirm: "Add user",
    run: async (entered) =>
      etcd("auth/user/add", { name: entered("name"), password: passwordOf(entered) }).then(() => "Added the user."),
  });

/** @type {(user: string) => void} */
export const changePassword = (user) =>
  ask({
    title: html`Change the password of ${name(user)}?`,
    body: [html`<p>Its logins end, and programs with the old password lose their sessions.</p>`, passwordFields()],
    confirm: "Change password",
    isRisky: true,
    run: async (entered) =>
      etcd("auth/user/changepw", { name: user, password: passwordOf(entered) }).then(() => "Changed the password."),
  });

/** @type {(user: string) => void} */
export const deleteUser = (user) =>
  takeAway(
    html`Delete the user ${name(user)}?`,
    "Its programs are rejected at once, and their sessions expire.",
    "Delete",
    "auth/user/delete",
    { name: user },
  );

/** @type {(user: string, roles: string[]) => void} */
export const grantRole = (user, roles) =>
  ask({
    title: html`Grant a role to ${name(user)}`,
    body: choice(
      "Role",
      "role",
      roles.map((role, at) => [String(at), visible(role.slice(0, 100))]),
    ),
    confirm: "Grant",
    run: (entered) =>
      etcd("auth/user/grant", { user, role: roles[Number(entered("role"))] }).then(() => "Granted the role."),
  });

/** @type {(user: string, role: string) => void} */
export const revokeRole = (user, role) =>
  takeAway(
    html`Revoke ${name(role)} from ${name(user)}?`,
    "This applies from the user's next request on.",
    "Revoke",
    "auth/user/revoke",
    { name: user, role },
  );

export const addRole = () =>
  ask({
    title: "Add a role",
    body: field("Name", "name"),
    confirm: "Add role",
    run: (entered) => etcd("auth/role/add", { name: entered("name") }).then(() => "Added the role."),
  });

/** @type {(role: string) => void} */
export const deleteRole = (role) =>
  takeAway(html`Delete the role ${name(role)}?`, "All its users lose its permissions.", "Delete", "auth/role/delete", {
    role,
  });

/** @type {(role: string) => void} */
export const grantPermission = (role) =>
  ask({
    title: html`Grant a permission to ${name(role)}`,
    body: [
      choice("Access", "access", [
        ["READ", "Read"],
        ["WRITE", "Write"],
        ["READWRITE", "Read and write"],
      ]),
      choice("Resource", "resource", RESOURCES),
      field("Name, key or prefix", "name"),
    ],
    confirm: "Grant",
    async run(entered) {
      await etcd("auth/role/grant", {
        name: role,
        perm: { permType: entered("access"), ...rangeOf(entered("resource"), entered("name")) },
      });
      return "Granted the permission.";
    },
  });

/** @type {(role: string, permission: Permission) => void} */
export const revokePermission = (role, permission) =>
  takeAway(
    html`Revoke ${name(permissionText(permission))} from ${name(role)}?`,
    "This applies from the next request on.",
    "Revoke",
    "auth/role/revoke",
    { role, key: permission.key, range_end: permission.range_end },
  );
