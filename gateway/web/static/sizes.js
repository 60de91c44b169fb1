// SPDX-License-Identifier: BSD-3-Clause
//
// Converts sizes as people and PowerShell write them to the API's spelling. Both mean powers of two.

const HAS_DECIMAL_COMMA = (1.5).toLocaleString().includes(",");

// "1,5 TB" becomes "1.5T", and "1,073,741,824" loses its separators.
export const asSize = (text) =>
  text
    .replace(/^\+\s+/, "+")
    .replace(/^\+?\d{1,3}(([,.]\d{3}){2,}|([\s']\d{3})+)(?![\d,.])/, (number) => number.replace(/[,.\s']/g, ""))
    .replace(/^(\+?\d+),(?=\d)/, "$1.")
    .replace(/(?<=B)\/s$/, "")
    .replace(/(?<=\d)\s*([KMGTP])i?B?$/i, (_, unit) => unit.toUpperCase());

// Why the text cannot be taken, with the spellings that can. "" if it can.
export function sizeProblem(text) {
  const [, whole, mark, digits, unit] = text.match(/^(\+?[1-9]\d{0,2})([,.])(\d{3})(\s*[a-z].*)$/i) ?? [];
  if (mark === "," || (mark && HAS_DECIMAL_COMMA)) {
    return `This can be read in two ways. Write ${whole}${digits}${unit} or ${whole}.${digits}0${unit}.`;
  }
  return /^\+?(\d{1,6}|\d+\.\d+)$/.test(asSize(text)) ? `Add a unit, as in ${text} MB or ${text} GB.` : "";
}
