"""Sphinx configuration for ``make docs``.

The source directory is the repository root, so relative links work both on the site and on GitHub.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

project = html_title = "kvorum"
extensions = ["myst_parser", "tests.tools.pages.site"]
root_doc = "docs/README"
include_patterns = ["*.md", "*/*.md", "docs/**.md", "docker/**.md"]
exclude_patterns = [".*", "build", "dist", "secrets"]

myst_heading_anchors = 4
smartquotes = False  # they would turn the two hyphens of an option into a dash
highlight_language = "none"
suppress_warnings = ["misc.highlighting_failure"]  # examples have gaps, or unknown languages

html_theme = "furo"
html_logo = html_favicon = "../../service/features/ui/static/icon.svg"
html_static_path = html_css_files = ["site.css"]
html_extra_path = ["index.html"]
html_search_scorer = str(Path(__file__).with_name("scorer.js"))
html_show_search_summary = False  # a browser can't fetch the excerpts from file://
html_copy_source = html_show_copyright = html_use_index = html_domain_indices = False
pygments_dark_style = "github-dark"

# The web UI's colors, as (light, dark) pairs.
_COLORS = {
    "color-background-primary": ("#fff", "#101417"),
    "color-background-secondary": ("#f3f5f7", "#1a2126"),
    "color-background-border": ("#dde2e6", "#2b343a"),
    "color-foreground-primary": ("#13191e", "#e5eaed"),
    "color-foreground-secondary": ("#55616b", "#9ca9b1"),
    "color-foreground-muted": ("#55616b", "#9ca9b1"),
    "color-brand-primary": ("#0b50c4", "#88b6ff"),
    "color-brand-content": ("#0b50c4", "#88b6ff"),
    "color-brand-visited": ("#0b50c4", "#88b6ff"),
}
html_theme_options = {
    "light_css_variables": {name: light for name, (light, _) in _COLORS.items()},
    "dark_css_variables": {name: dark for name, (_, dark) in _COLORS.items()},
}
