
// The dialogs: logging in and editing.

const field = (label, control, hint) => h("label.field", null, h("span", null, label), control, hint && h("small", null, hint));

const select = (name, options) => h("select", { name }, options.map(([value, text]) => h("option", { value }, text)));

/** The dialogs with unsaved text that the Escape key has closed. Each maps its `draft` to a function that shows it again. */
const drafts = new Map();

/** An error that the user can override, but only with a button of its own. So a repeated key press or click cannot. */
const objection = (message, label, accept) => Object.assign(new Error(message), { override: { label, accept } });

/** Closes the dialogs as the Escape key does. */
function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog[open]")) {
    dialog.dispatchEvent(new Event("cancel"));
    dialog.close();
  }
}

/**
 * Shows a modal form. It closes when `submit(fields, dialog)` succeeds, and otherwise shows the error. Without an `action`,
 * it only informs. `prepare()` runs when it opens. With a `draft`, only Cancel discards what the user has typed.
 */
function openDialog({ title, action, isDangerous, content, prepare, submit, draft }) {
  if (drafts.has(draft)) return drafts.get(draft)();
  const [problem, reminder] = [h("div.problem", { role: "alert" }), h("p.notice")];
  const confirm = action && h("button", { type: "submit", class: isDangerous ? "danger" : "primary" }, action);
  let [isEdited, hadLogin] = [false, Boolean(sessionStorage.getItem(TOKEN))];

  async function attempt(work) {
    if (confirm.ariaDisabled) return;
    confirm.ariaDisabled = "true";
    patch(problem);
    await work().catch(explain);
    confirm.ariaDisabled = null;
  }

  function explain(error) {
    const isDenied = [401, 403].includes(error.status) && error.code !== "LOGIN_FAILED";
    const hasExpired = isDenied && hadLogin && !sessionStorage.getItem(TOKEN);
    const logIn = () => attempt(async () => loginDialog((await identity()).schemes, loggedIn));
    function override(event) {
      // The button may have appeared under the pointer, in the middle of a double click.
      if (event.detail > 1) return;
      error.override.accept();
      form.requestSubmit();
    }
    patch(problem, h("p", null, hasExpired ? "Your login has expired." : error.message), isDenied && button("Log in", logIn),
      error.override && button(error.override.label, override, "caution"));
  }

  function loggedIn() {
    hadLogin = true;
    if (prepare) attempt(prepare);
  }

  function onsubmit(event) {
    event.preventDefault();
    attempt(async () => {
      try {
        await submit(Object.fromEntries(new FormData(form)), dialog);
      } catch (error) {
        // The user may have closed the dialog meanwhile, and must still learn of the failure.
        if (!dialog.open) show();
        throw error;
      }
      drafts.delete(draft);
      dialog.close();
    });
  }

  function show() {
    drafts.delete(draft);
    document.body.append(dialog);
    dialog.showModal();
  }

  function oncancel() {
    if (!draft || !isEdited) return;
    patch(reminder, "This is the text that you have not saved. Cancel discards it.");
    drafts.set(draft, show);
  }

  const form = h("form", { onsubmit, oninput: () => (isEdited = true) }, h("h2", null, title), content, reminder, problem,
    h("footer", null, button(action ? "Cancel" : "Close", () => dialog.close()), confirm));
  const dialog = h("dialog", { "aria-label": title, oncancel, onclose: () => dialog.open || dialog.remove() }, form);
  show();
  if (prepare) attempt(prepare);
}

function loginDialog(schemes, done) {
  if (!schemes.length) throw new Error("This server accepts no login with a password.");
  const names = { digest: "digest (as with addauth)", sasl: "SASL DIGEST-MD5" };
  openDialog({
    title: "Log in",
    action: "Log in",
    content: [
      h("p.muted", null, "You will see what a ZooKeeper client with these credentials sees from your address."),
      !isSecureContext && h("p.notice", null, "This page uses plain HTTP, so your password is not encrypted."),
      field("Scheme", select("scheme", schemes.map((scheme) => [scheme, names[scheme]]))),
      field("User", h("input", { name: "user", required: true, autofocus: true, autocomplete: "username", autocapitalize: "none" })),
      field("Password", h("input", { name: "password", type: "password", autocomplete: "current-password" }),
        "ZooKeeper accepts any digest password. A wrong one simply matches no ACL."),
    ],
    async submit(fields) {
      sessionStorage.setItem(TOKEN, (await post("login", fields)).token);
      done();
    },
  });
}

/** The button to log out, or else the one to log in, if that is possible. Each calls `done()` afterwards. */
function accountButton(user, done) {
  async function logOut() {
    // Ignore a failed request, because the login expires by itself.
    await post("logout").catch(() => {});
    sessionStorage.removeItem(TOKEN);
    drafts.clear();
    done();
  }
  if (sessionStorage.getItem(TOKEN)) return button("Log out", logOut);
  return user?.schemes.length > 0 && button("Log in", () => loginDialog(user.schemes, done));
}

/** An editor for data. Returns its `element`, and a function for the content in Base64. */
function dataEditor(bytes) {
  // Data with a carriage return is not editable as text, because a text area would silently change that byte.
  const editable = (data) => (data.includes(13) ? null : toText(data));
  let mode = editable(bytes) == null ? "hex" : "text";
  const area = h("textarea.code", { rows: 9, "aria-label": "Data", spellcheck: "false", autofocus: true });
  const [modes, problem] = [h("div"), h("small.problem", { role: "alert" })];
  const read = () => (mode === "hex" ? fromHex(area.value) : new TextEncoder().encode(area.value));
  function show(data, wanted) {
    const text = wanted === "hex" ? toHex(data) : editable(data);
    if (text == null) throw new Error("These bytes are not plain text.");
    [mode, area.value, problem.textContent] = [wanted, text, ""];
    patch(modes, choice("Format", [["text", "Text"], ["hex", "Hex"]], mode, (other) => {
      try {
        show(read(), other);
      } catch (error) {
        problem.textContent = error.message;
      }
    }));
  }
  show(bytes, mode);
  return { element: h("div.field", null, h("div.heading", null, h("span", null, "Data"), modes), area, problem), text: () => toText(read()), base64: () => toBase64Url(read()) };
}

const aclEditor = (text) =>
  field("ACL", h("textarea.code", { name: "acl", rows: 3, required: true, spellcheck: "false" }, text),
    "One entry per line, as in world:anyone:r or ip:10.0.0.0/8:cdrwa. The entry auth::cdrwa stands for your login.");

async function edit(op, path, fields, acl = "") {
  const form = [...Object.entries({ op, path, ...fields }), ...aclFields(acl)];
  try {
    return await post("edit", form);
  } catch (error) {
    // An error without a code is a proxy's, which does not know the outcome either.
    if (error.code && error.code !== "OFFLINE") throw error;
    throw Object.assign(new Error("No answer has arrived. The change may have succeeded, so reload before you try again."), { code: "CONNECTIONLOSS" });
  }
}

const childPath = (parent, name) => `${parent === "/" ? "" : parent}/${name}`;

const parentPath = (path) => path.slice(0, path.lastIndexOf("/")) || "/";

const subject = (znode, note) => h("p.muted", null, h("span.code", null, znode.path), note && ` · ${note}`);

/**
 * Changes a znode only if it is still as the user has seen it. After a conflict, `element` shows `describe(znode)` of the
 * newer one, and the user can let `save(op, fields, acl)` apply to that.
 */
function unlessChanged(seen, describe) {
  const element = h("div.field");
  let isAnswerLost = false;
  async function save(op, fields, acl) {
    const { czxid, version, aversion } = seen.stat;
    const versions = { set: { version }, acl: { version: aversion }, delete: { version, aversion } }[op];
    try {
      await edit(op, seen.path, { czxid, ...versions, ...fields }, acl);
    } catch (error) {
      isAnswerLost ||= error.code === "CONNECTIONLOSS";
      if (isAnswerLost && op === "delete" && error.code === "NONODE") return;
      if (error.code !== "BADVERSION") throw error;
      const now = await api("znode", { path: seen.path });
      const isAsWanted = op === "set" ? toBase64Url(fromBase64(now.data ?? "")) === fields.data : aclText(now.acl) === acl?.trim();
      if (isAnswerLost && isAsWanted) return;
      patch(element, h("span", null, "The znode now has"), h("pre.data.text", { tabindex: 0 }, describe(now)));
      const message = isAnswerLost ? "The znode has changed, perhaps by your earlier attempt. Nothing was saved now." : error.message;
      throw objection(message, op === "delete" ? "Delete anyway" : "Overwrite", () => (seen = now));
    }
  }
  return { element, save };
}

function dataText(znode) {
  const bytes = fromBase64(znode.data ?? "");
  if (!znode.may.read) return "(data that you may not read)";
  return bytes.length ? toText(bytes) ?? toHex(bytes) : "(no data)";
}

// After a successful change, each dialog calls `done(path)` to show the znode at `path`.

function createDialog(parent, done) {
  const data = dataEditor(new Uint8Array());
  // Without admin permission, the digests in the parent's ACL are masked, so a copy of that ACL would match nobody.
  const isMasked = !parent.may.admin && parent.acl.some((entry) => entry.scheme === "digest");
  openDialog({
    title: "Create a child",
    action: "Create",
    draft: `create ${parent.path}`,
    content: [
      subject(parent),
      h("div.pair", null,
        field("Name", h("input.code", { name: "name", required: true, autofocus: true, spellcheck: "false" })),
        field("Type", select("mode", [["persistent", "Persistent"], ["sequential", "Sequential"], ["container", "Container"]]))),
      data.element,
      aclEditor(isMasked ? "auth::cdrwa" : aclText(parent.acl)),
    ],
    submit: async ({ name, mode, acl }) => done((await edit("create", childPath(parent.path, name), { mode, data: data.base64() }, acl)).created),
  });
}

function dataDialog(znode, done) {
  const [change, bytes] = [unlessChanged(znode, dataText), fromBase64(znode.data ?? "")];
  const data = dataEditor(bytes);
  let warnedOf = null;
  openDialog({
    title: "Edit data",
    action: "Save",
    draft: `set ${znode.path}`,
    content: [subject(znode, "saved only if no other client has changed it"), data.element, change.element],
    async submit() {
      if (isJson(toText(bytes)) && !isJson(data.text()) && warnedOf !== data.base64()) {
        const text = data.base64();
        throw objection("The data was valid JSON, and now it is not.", "Save anyway", () => (warnedOf = text));
      }
      await change.save("set", { data: data.base64() });
      done(znode.path);
    },
  });
}

function aclDialog(znode, done) {
  const change = unlessChanged(znode, ({ acl }) => aclText(acl));
  openDialog({
    title: "Edit ACL",
    action: "Save",
    draft: `acl ${znode.path}`,
    content: [subject(znode, "keep the permission a for yourself, or you cannot undo the change"), aclEditor(aclText(znode.acl)), change.element],
    submit: ({ acl }) => change.save("acl", {}, acl).then(() => done(znode.path)),
  });
}

function deleteDialog(znode, done) {
  const describe = (now) => (now.stat.aversion === znode.stat.aversion ? dataText(now) : `${dataText(now)}\n\nACL:\n${aclText(now.acl)}`);
  const change = unlessChanged(znode, describe);
  openDialog({
    title: "Delete this znode?",
    action: "Delete",
    isDangerous: true,
    content: [subject(znode), h("p", null, "Its data is lost, and the clients that watch it are notified. This cannot be undone."), change.element],
    submit: () => change.save("delete").then(() => done(parentPath(znode.path))),
  });
}

/** Counts a subtree, and then deletes the counted znodes in batches. It needs only the `path` of `top`. */
function subtreeDialog(top, done) {
  const [{ path }, extent, progress] = [top, h("p", { role: "status" }), h("p", { role: "status" })];
  // What the dialog shows, and what Delete applies to. They differ after a conflict, until the user accepts the new count.
  let [shown, counted, deleted] = [null, null, 0];
  async function recount() {
    patch(extent, "Counting…");
    shown = await api("subtree", { path }).finally(() => patch(extent));
    const ephemerals = shown.ephemerals > 0 && `, including ${plural(shown.ephemerals, "ephemeral znode")}`;
    patch(extent, "This deletes ", h("b", null, plural(shown.znodes, "znode")), ephemerals, ". The clients that watch them are notified. This cannot be undone.");
  }
  async function prepare() {
    await recount();
    counted = shown;
  }
  async function submit(_, dialog) {
    try {
      if (!counted) throw new Error("The znodes were not counted. Check their number.");
      while (dialog.open) {
        const batch = await edit("deleteall", path, { zxid: counted.zxid, aclChanges: counted.aclChanges, ...(counted.isChecked && { isChecked: 1 }) });
        if (batch.isDone) return done(parentPath(path));
        counted.isChecked = true;
        deleted += batch.deleted;
        patch(progress, `At least ${plural(deleted, "znode")} are deleted. Cancel keeps the rest.`);
      }
    } catch (error) {
      // Later batches would delete what is unchanged, although the user has not accepted the conflict.
      if (counted) counted.isChecked = false;
      // The number is out of date now. If the count fails too, its error is the more recent one.
      await recount();
      const now = shown;
      const isConflict = !counted || error.status === 409;
      throw isConflict ? objection(error.message, "Delete anyway", () => (counted = now)) : error;
    }
  }
  openDialog({ title: "Delete this znode and all below it?", action: "Delete", isDangerous: true, content: [subject(top), extent, progress], prepare, submit });
}
