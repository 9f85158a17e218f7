import { zh } from "./zh";

/** A text in English; one without a translation does not compile. */
export type Phrase = keyof typeof zh;

export const language = (localStorage.getItem("d7y.language") ?? navigator.language).startsWith("zh") ? "zh-CN" : "en";

export function switchLanguage() {
  localStorage.setItem("d7y.language", language === "en" ? "zh" : "en");
  location.reload();
}

/** `{0}` stands for the first value. */
export function t(phrase: Phrase, ...values: (string | number)[]): string {
  return (language === "en" ? phrase : zh[phrase]).replace(/\{(\d)\}/g, (_, place) => values[place].toLocaleString(language));
}
