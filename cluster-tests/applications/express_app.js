// Express on node-redis. Debian has neither express-session nor connect-redis, so `route` stands in
// for them with their commands: GET, SET EX after a change, EXPIRE otherwise, and DEL.

const crypto = require("crypto");
const events = require("events");
const net = require("net");
const cookie = require("cookie");
const express = require("express");

const { HTTP_HOST, HTTP_PORT, SETUP_0 } = process.env;
const LIFETIME_SECONDS = 600;

const redis = eval(`${SETUP_0}; client`);
const app = express();

const newSession = () => ({ id: crypto.randomBytes(24).toString("base64url"), data: {} });
const me = ({ data }) => (data.user ? `${data.user} ${data.visits}` : "nobody");

function route(path, handle) {
  app.get(path, async (request, response, next) => {
    try {
      const id = cookie.parse(request.headers.cookie ?? "").sid;
      const stored = id && (await redis.get(`sess:${id}`));
      const session = stored ? { id, data: JSON.parse(stored) } : newSession();
      const answer = await handle(session, request.query);
      const text = JSON.stringify(session.data);
      if (session.id === id && text === stored) {
        await redis.expire(`sess:${id}`, LIFETIME_SECONDS);
      } else if (text !== "{}") {
        await redis.set(`sess:${session.id}`, text, { EX: LIFETIME_SECONDS });
        response.cookie("sid", session.id);
      }
      response.type("text").send(answer);
    } catch (error) {
      next(error);
    }
  });
}

async function regenerate(session) {
  await redis.del(`sess:${session.id}`);
  Object.assign(session, newSession());
}

function visit(session) {
  if (session.data.user) session.data.visits += 1;
  return me(session);
}

route("/browse", (session) => {
  session.data.cart = "book";
  return "ok";
});
route("/login", async (session, { user }) => {
  await regenerate(session);
  session.data = { user, visits: 0 };
  return me(session);
});
route("/me", me);
route("/visit", visit);
route("/slow", async (session, { gate }) => {
  await events.once(net.connect(Number(gate), "127.0.0.1").resume(), "close");
  return visit(session);
});
route("/logout", async (session) => {
  await regenerate(session);
  return "ok";
});

redis.once("ready", () => app.listen(Number(HTTP_PORT), HTTP_HOST));
