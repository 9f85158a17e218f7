import { MantineProvider, createTheme } from "@mantine/core";
import { createRoot } from "react-dom/client";
import { Router } from "wouter";
import { session } from "./api";
import { Frame, SignIn } from "./frame";
import { language } from "./i18n";
import "@mantine/core/styles.css";
import "./style.css";

const nonce = document.querySelector<HTMLMetaElement>("meta[name=csp-nonce]")?.nonce ?? "";
const theme = createTheme({ primaryColor: "indigo", primaryShade: 8, defaultRadius: "md", respectReducedMotion: true });

document.documentElement.lang = language;
createRoot(document.getElementById("root")!).render(
  <MantineProvider theme={theme} defaultColorScheme="auto" getStyleNonce={() => nonce}>
    <Router base="/console">{session ? <Frame /> : <SignIn />}</Router>
  </MantineProvider>,
);
