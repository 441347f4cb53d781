// An HTTP handler for jco, written like a service worker.

addEventListener("fetch", (event) => {
  const { pathname } = new URL(event.request.url);
  event.respondWith(new Response(`hello from JavaScript at ${pathname}\n`));
});
