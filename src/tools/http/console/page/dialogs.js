
// The dialogs of the tree browser: logging in and editing.

const field = (label, control, hint) => h("label.field", null, h("span", null, label), control, hint && h("small", null, hint));

const select = (name, options) => h("select", { name }, options.map(([value, text]) => h("option", { value }, text)));

/** Shows a modal form. It closes when `submit(fields)` succeeds, and otherwise shows the error. Without an `action`, it only informs. */
function openDialog({ title, action, isDangerous, content, submit }) {
  const problem = h("p.problem", { role: "alert" });
  const confirm = action && h("button", { type: "submit", class: isDangerous ? "danger" : "primary" }, action);
  let isBusy = false;
  async function onsubmit(event) {
    event.preventDefault();
    if (isBusy) return;
    isBusy = true;
    try {
      await submit(Object.fromEntries(new FormData(event.target)));
      dialog.close();
    } catch (error) {
      problem.textContent = error.message;
    }
    isBusy = false;
  }
  const dialog = h("dialog", { "aria-labelledby": "dialog-title", onclose: () => dialog.remove() },
    h("form", { onsubmit }, h("h2", { id: "dialog-title" }, title), content, problem,
      h("footer", null, button(action ? "Cancel" : "Close", () => dialog.close()), confirm)));
  document.body.append(dialog);
  dialog.showModal();
}

function loginDialog(schemes, done) {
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
    throw new Error("No answer has arrived. The change may have succeeded, so reload before you try again.");
  }
}

const childPath = (parent, name) => `${parent === "/" ? "" : parent}/${name}`;

const parentPath = (path) => path.slice(0, path.lastIndexOf("/")) || "/";

const subject = (znode, note) => h("p.muted", null, h("span.code", null, znode.path), note && ` · ${note}`);

// Each dialog sends the czxid and the version that were shown when it opened. After a successful change, it calls
// `done(path)` to show the znode at `path`.

function createDialog(parent, done) {
  const data = dataEditor(new Uint8Array());
  // Without admin permission, the digests in the parent's ACL are masked, so a copy of that ACL would match nobody.
  const isMasked = !parent.may.admin && parent.acl.some((entry) => entry.scheme === "digest");
  openDialog({
    title: "Create a child",
    action: "Create",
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
  const [{ czxid, version }, bytes] = [znode.stat, fromBase64(znode.data ?? "")];
  const data = dataEditor(bytes);
  let warnedOf = null;
  openDialog({
    title: "Edit data",
    action: "Save",
    content: [subject(znode, `saved only if its version is still ${version}`), data.element],
    async submit() {
      if (isJson(toText(bytes)) && !isJson(data.text()) && warnedOf !== data.base64()) {
        warnedOf = data.base64();
        throw new Error("The data was valid JSON, and now it is not. Correct it, or press Save again to store it as it is.");
      }
      await edit("set", znode.path, { czxid, version, data: data.base64() });
      done(znode.path);
    },
  });
}

function aclDialog(znode, done) {
  openDialog({
    title: "Edit ACL",
    action: "Save",
    content: [subject(znode, "keep the permission a for yourself, or you cannot undo the change"), aclEditor(aclText(znode.acl))],
    submit: ({ acl }) => edit("acl", znode.path, { czxid: znode.stat.czxid, version: znode.stat.aversion }, acl).then(() => done(znode.path)),
  });
}

function deleteDialog(znode, done) {
  openDialog({
    title: "Delete this znode?",
    action: "Delete",
    isDangerous: true,
    content: [subject(znode), h("p", null, "Its data is lost, and the clients that watch it are notified. This cannot be undone.")],
    submit: () => edit("delete", znode.path, { czxid: znode.stat.czxid, version: znode.stat.version }).then(() => done(parentPath(znode.path))),
  });
}
