// A small web service: it loads its packages, answers one request of its own, and says that it is ready.
const packages = ["ajv", "async", "commander", "js-yaml", "lodash", "marked", "moment", "mustache", "semver", "uuid", "ws"];
packages.forEach((name) => require(name));

const app = require("express")();
app.get("/", (_, response) => response.send("@VERSION@"));
const server = app.listen(0, "127.0.0.1", () => {
  require("http").get(`http://127.0.0.1:${server.address().port}/`, (response) => {
    response.on("data", (body) => console.log(`ready ${body}`));
  });
});
