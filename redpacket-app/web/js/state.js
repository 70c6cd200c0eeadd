// State that several screens share. Persistent stores survive a reload and are shared by tabs.

import { useLayoutEffect, useState } from "../vendor/preact.js";

class Store {
  /** @param {any} value */
  constructor(value) {
    this.value = value;
    /** @type {Set<(value: any, previous: any) => void>} */
    this.listeners = new Set();
  }

  set(value) {
    const previous = this.value;
    this.value = value;
    for (const listener of [...this.listeners]) listener(value, previous);
  }

  /** Returns the function that ends the subscription. */
  subscribe(listener) {
    this.listeners.add(listener);
    return () => void this.listeners.delete(listener);
  }
}

class PersistentStore extends Store {
  constructor(key, initial) {
    const read = () => {
      try {
        return JSON.parse(localStorage.getItem(key) ?? "null") ?? initial;
      } catch {
        return initial;
      }
    };
    super(read());
    this.key = key;
    addEventListener("storage", (event) => {
      if (event.key === key || event.key === null) super.set(read());
    });
  }

  set(value) {
    localStorage.setItem(this.key, JSON.stringify(value));
    super.set(value);
  }
}

/** The value of a store. The component renders again when it changes. */
export function useStore(store) {
  const [, setValue] = useState(store.value);
  useLayoutEffect(() => {
    setValue(store.value);
    return store.subscribe(setValue);
  }, [store]);
  return store.value;
}

/** `{user, name, token}`; null: nobody is signed in. */
export const session = new PersistentStore("session", null);
/** By user, the payment that was sent and has no result yet. It never contains a password. */
export const unconfirmedPayments = new PersistentStore("unconfirmedPayments", {});
export const preferences = new PersistentStore("preferences", {
  language: navigator.language.toLowerCase().startsWith("zh") ? "zh" : "en",
  theme: "auto",
  hasSound: true,
});
/** The reply of /api/settings. */
export const serverSettings = new PersistentStore("serverSettings", {});
/** The ids of the newest packets that a tap has found sold out. Only a packet's set knows that. */
export const soldOutPackets = new PersistentStore("soldOutPackets", []);
/** The result of the events of /api/events; null before the first one. */
export const userState = new Store(null);
export const isOffline = new Store(false);
/** When each call that waits in line is sent again, as `{until}` in milliseconds since 1970. */
export const waitingCalls = new Store([]);
/** The payment in the payment sheet; null: the sheet is closed. */
export const activePayment = new Store(null);
/** `{packet, claim}` of the last open. It is shown even if the packet cannot be loaded. */
export const lastOpened = new Store(null);
/** A recovery code that the user has not confirmed as saved. */
export const newRecoveryCode = new Store(null);
export const toast = new Store(null);

session.subscribe((current, previous) => {
  if (current?.user === previous?.user) return;
  for (const store of [userState, activePayment, lastOpened]) store.set(null);
});

export const setPreference = (name, value) =>
  preferences.set({ ...preferences.value, [name]: value });

export const showToast = (text) => toast.set({ text });

export function navigate(route) {
  location.hash = route;
}

/** 128 random bits as hexadecimal digits. */
export function randomId() {
  const bytes = [...crypto.getRandomValues(new Uint8Array(16))];
  return bytes.map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
