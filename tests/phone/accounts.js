// Steps about accounts: sign-up, passkeys, sessions, recovery, and the installed page.

import assert from "node:assert/strict";

import { eventually } from "../web/browser.js";
import { FIRST_FEN, PASSWORD, Phone, scanQrCode } from "./phone.js";

const BAD_TOKEN = 20_004;
const PASSKEY_REJECTED = 20_039;

export async function signUpAndJoinByQrCode(world) {
  const ann = (world.ann = await Phone.open(world.browser, world.url));
  await ann.button("Sign in with a passkey").waitFor();
  await ann.inspect("sign-in");
  await ann.signUp("Ann");
  await ann.follow("New chat");
  await ann.fill({ "Chat name": "Family" });
  await ann.press("Create");
  const invitation = await scanQrCode(ann.page.getByAltText("QR code of the invitation"));
  assert.equal(invitation, await ann.page.locator("code").innerText());
  world.chat = invitation.split("/").at(-2);

  // The invitation survives the sign-up. This phone has animations.
  const ben = (world.ben = await Phone.open(world.browser, invitation, { reducedMotion: null }));
  await ben.press("New here? Create an account");
  await ben.fill({ Name: "Ben", Username: "ANN", Password: PASSWORD });
  await ben.press("Create account");
  await ben.sees("This username is taken");
  await ben.inspect("sign-up");
  await ben.press("I have an account");
  await ben.signUp("Ben");
  await ben.press("Join chat");
  await ben.isOn("Family (2)");

  const chen = (world.chen = await Phone.open(world.browser, world.url, { locale: "zh-CN" }));
  await chen.press("注册新账号");
  await chen.fill({ 昵称: "小陈", 账号: "13800138000", 密码: PASSWORD });
  await chen.press("注册");
  await chen.isOn("恢复码");
  await chen.sees("首次付款时设置的 6 位数字");
  await chen.inspect("recovery-code");
  await chen.press("我已保存");
  await chen.follow("发起群聊");
  await chen.fill({ 邀请链接: invitation });
  await chen.press("打开邀请");
  await chen.press("加入群聊");
  assert.equal(await chen.page.locator("html").getAttribute("lang"), "zh-CN");
  await ann.sees("小陈");
  await ann.inspect("invitation");
}

export async function usePasskey({ ann }) {
  const devtools = await ann.page.context().newCDPSession(ann.page);
  await devtools.send("WebAuthn.enable");
  await devtools.send("WebAuthn.addVirtualAuthenticator", {
    options: {
      protocol: "ctap2",
      transport: "internal",
      hasResidentKey: true,
      hasUserVerification: true,
      isUserVerified: true,
    },
  });
  await ann.go("passkeys");
  await ann.fill({ Password: "not the password" });
  await ann.press("Add a passkey");
  await ann.sees("password is wrong");
  const added = ann.page.waitForRequest("**/api/passkeys");
  await ann.fill({ Password: PASSWORD });
  await ann.press("Add a passkey");
  await ann.button("Remove").waitFor();
  await ann.inspect("passkeys");

  const balance = await ann.balance();
  await ann.signOut();
  let signIn;
  // Before the genuine response, a copy with another signature must fail.
  await ann.page.route(
    "**/api/sign-in/passkey",
    async (route) => {
      signIn = route.request().postDataJSON();
      const forged = structuredClone(signIn);
      const signature = Buffer.from(forged.credential.response.signature, "base64url");
      signature[20] ^= 1;
      forged.credential.response.signature = signature.toString("base64url");
      assert.equal((await ann.api("/api/sign-in/passkey", forged, {})).refusal, PASSKEY_REJECTED);
      await route.continue();
    },
    { times: 1 },
  );
  await ann.press("Sign in with a passkey");
  await ann.hasBalance(balance);
  assert.equal((await ann.api("/api/sign-in/passkey", signIn)).refusal, PASSKEY_REJECTED, "replay");
  const registration = (await added).postDataJSON();
  const misused = { ...registration, ceremony: Object(signIn).ceremony };
  assert.equal((await ann.api("/api/passkeys", misused)).refusal, PASSKEY_REJECTED);

  await ann.go("passkeys");
  await ann.press("Remove");
  await ann.fill({ Password: PASSWORD });
  await ann.press("Remove this passkey");
  await ann.sawToast("Passkey removed");
  await ann.signOut();
  await ann.press("Sign in with a passkey");
  await ann.sees("The passkey was not accepted");
  await ann.signIn("ann");
  await ann.isOn("Chats");
  // For the recovery, which must remove it.
  await ann.go("passkeys");
  await ann.fill({ Password: PASSWORD });
  await ann.press("Add a passkey");
  await ann.button("Remove").waitFor();
}

export async function endSessions(world) {
  const { ann } = world;
  const tablet = (world.tablet = await Phone.open(world.browser, `${world.url}/#wallet`));
  await tablet.signIn("ann", "not the password");
  await tablet.sees("The username or password is wrong");
  await tablet.signIn("ann");
  await tablet.hasBalance(await ann.balance());
  await ann.go("devices");
  await ann.sees("This device");
  await ann.inspect("devices");
  await ann.press("Sign out");
  // Without a touch.
  await tablet.isOn("Sign in");

  await tablet.signIn("ann");
  await tablet.isOn("Wallet");
  const session = JSON.parse((await tablet.storage()).session);
  await tablet.signOut();
  assert.ok(!JSON.stringify(await tablet.storage()).includes(session.token));
  assert.equal((await tablet.api("/api/join", { chat: world.chat }, session)).refusal, BAD_TOKEN);
  await tablet.signUp("Dan");
  await tablet.sees("No chats yet");
  await tablet.hasBalance(FIRST_FEN);
  await tablet.go(`chat/${world.chat}`);
  await tablet.sees("You are not in this chat");
  await tablet.signOut();
}

export async function recoverAccount({ ann, tablet, recoveryCode }) {
  const balance = await ann.balance();
  await tablet.press("Forgot your password?");
  await tablet.fill({
    Username: "ann",
    "Recovery code": recoveryCode,
    "New password": "a new password",
  });
  await tablet.press("Recover account");
  const newCode = await tablet.saveRecoveryCode();
  assert.notEqual(newCode, recoveryCode);
  await tablet.hasBalance(balance);
  await ann.isOn("Sign in");
  await ann.press("Sign in with a passkey");
  await ann.sees("The passkey was not accepted");

  await tablet.go("pay-password");
  await tablet.follow("Forgot them?");
  await tablet.fill({ "Recovery code": newCode, "New digits": "246802", "Once more": "246802" });
  await tablet.inspect("pay-password");
  await tablet.press("Save");
  assert.notEqual(await tablet.saveRecoveryCode(), newCode);
  await tablet.sees("A recovery code was last used");
  await tablet.follow("Recovery code");
  await tablet.fill({ Password: "a new password", "Payment password": "246802" });
  await tablet.press("Create a new code");
  assert.notEqual(await tablet.saveRecoveryCode(), newCode);
  await tablet.page.context().close();
  await ann.signIn("ann", "a new password");
  await ann.isOn("Wallet");
}

export async function changePassword({ ann }) {
  await ann.go("passkeys");
  await ann.fill({ Password: "a new password" });
  await ann.press("Add a passkey");
  await ann.button("Remove").waitFor();
  await ann.go("password");
  await ann.sees("removes all passkeys");
  await ann.fill({ Password: "a new password", "New password": PASSWORD });
  await ann.press("Save");
  await ann.sawToast("Password changed");
  await ann.signOut();
  await ann.press("Sign in with a passkey");
  await ann.sees("The passkey was not accepted");
  await ann.signIn("ann");
  await ann.isOn("Chats");
}

export async function installAndStartOffline({ browser, url }) {
  const phone = await Phone.open(browser, url, { serviceWorkers: "allow" });
  const devtools = await phone.page.context().newCDPSession(phone.page);
  const { installabilityErrors } = await devtools.send("Page.getInstallabilityErrors");
  // Every context of the test is private.
  assert.deepEqual(
    installabilityErrors.filter(({ errorId }) => errorId !== "in-incognito"),
    [],
  );
  const manifest = await devtools.send("Page.getAppManifest");
  assert.deepEqual([manifest.errors, JSON.parse(manifest.data ?? "").display], [[], "standalone"]);

  await phone.page.evaluate(async () => void (await navigator.serviceWorker.ready));
  await eventually(() => phone.page.evaluate(async () => Boolean(await caches.match("/"))), true);
  await phone.page.context().setOffline(true);
  await phone.page.reload();
  await phone.isOn("Sign in");
  await phone.page.context().close();
}

export async function removeAndLeave({ ann, ben }) {
  const readInvitation = () => ann.page.locator("code").innerText();
  await ann.go("new-chat");
  await ann.fill({ "Chat name": "Club" });
  await ann.press("Create");
  const invitation = await readInvitation();
  const route = invitation.split("#")[1];
  await ben.go(route);
  await ben.press("Join chat");
  await ben.isOn("Club (2)");

  await ann.follow("Remove members");
  await ann.press("Remove Ben");
  await ann.page.getByRole("button", { name: "Remove Ben" }).waitFor({ state: "detached" });
  await ben.go(route);
  await ben.sees("This invitation is not valid");

  await ann.go(`chat-info/${route.split("/")[1]}`);
  const second = await readInvitation();
  assert.notEqual(second, invitation);
  await ann.press("Replace invitation");
  await ann.page.getByText(second).waitFor({ state: "detached" });
  await ann.follow("Leave chat");
  await ann.press("Leave chat");
  await ann.isOn("Chats");
  await ann.page.getByText("Club").waitFor({ state: "detached" });
}

/** The first attempt to leave a chat is stuck in the network, until the user has joined again. */
export async function lateAttemptToLeave({ ann, ben }) {
  await ann.go("new-chat");
  await ann.fill({ "Chat name": "Choir" });
  await ann.press("Create");
  const invitation = (await ann.page.locator("code").innerText()).split("#")[1];
  const chat = invitation.split("/")[1];
  async function join() {
    await ben.go(invitation);
    await ben.press("Join chat");
    await ben.isOn("Choir (2)");
  }
  await join();

  const stuck = ben.page.waitForRequest("**/api/leave");
  await ben.page.route("**/api/leave", (route) => route.abort(), { times: 1 });
  await ben.go(`leave/${chat}`);
  await ben.press("Leave chat");
  await ben.isOn("Chats");
  await join();

  assert.ok((await ben.page.request.fetch(await stuck)).ok());
  // Only a member sees the details of a chat.
  await ben.go(`chat-info/${chat}`);
  await ben.follow("Leave chat");
  await ben.press("Leave chat");
  await ben.isOn("Chats");
}
