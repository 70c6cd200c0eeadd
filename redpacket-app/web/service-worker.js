// Serves the page's files from the cache if the network fails. js/main.js fills the cache.

self.addEventListener("fetch", (/** @type {any} */ event) => {
  const { request } = event;
  if (request.method !== "GET" || new URL(request.url).pathname.startsWith("/api/")) return;
  const fromCache = async () =>
    (await caches.match(new URL(request.url).pathname)) ?? Response.error();
  event.respondWith(fetch(request).catch(fromCache));
});
