# shellcheck shell=bash
# Installs packages of PyPI, npm and conda-forge below target/, once for each list. Source this file in the repository's root.
# Scripts that run at the same time may ask for the same list.

# Ends the script with status 77 unless these programs are installed: require PROGRAM...
# scripts/verify reports that status as a skipped part, or as a failure if CI is set.
require() {
  local program
  for program; do
    command -v "$program" >/dev/null || { echo "not run: it needs $program" >&2; exit 77; }
  done
}

# Prints the folder for a list of packages: package_folder NAME PACKAGE...
package_folder() {
  echo "$PWD/target/packages/$1-$(echo "${@:2}" | cksum | cut -d' ' -f1)"
}

# Runs a command that fills a folder, unless it has succeeded before: install_once FOLDER COMMAND...
install_once() (
  mkdir -p "${1%/*}"
  exec 9>"$1.lock"
  flock 9
  [ ! -e "$1/installed" ] || exit 0
  rm -rf "$1"
  "${@:2}" >&2 && touch "$1/installed"
)

# All environments share one pip, because installing pip takes longer than installing most lists: create_venv FOLDER PACKAGE...
create_venv() {
  local pip
  pip=$(package_folder pip)
  install_once "$pip" python3 -m venv "$pip" &&
    python3 -m venv --without-pip "$1" &&
    "$pip/bin/python" -m pip --python "$1/bin/python" install --quiet --disable-pip-version-check --no-compile "${@:2}"
}

# Prints the path of a virtual environment with these packages: install_python PACKAGE...
install_python() {
  local venv
  venv=$(package_folder python "$@")
  install_once "$venv" create_venv "$venv" "$@" ||
    { echo "could not install $*: it needs python3 with venv, and PyPI" >&2; return 1; }
  echo "$venv"
}

# create_node_project FOLDER PACKAGE...
create_node_project() {
  mkdir "$1" &&
    echo '{ "private": true }' >"$1/package.json" &&
    npm install --prefix "$1" --loglevel error --no-audit --no-fund --save-exact "${@:2}"
}

# Prints the path of a copy of a module that can import these packages: install_node MODULE PACKAGE...
# Node.js looks for packages beside the module.
install_node() {
  local module=$1 folder
  shift
  require npm
  folder=$(package_folder node "$@")
  install_once "$folder" create_node_project "$folder" "$@" ||
    { echo "could not install $*: it needs npm and its registry" >&2; return 1; }
  cp "$module" "$folder/" && echo "$folder/${module##*/}"
}

# Prints the folder of a package of conda-forge, whose programs are in its bin/: install_conda PACKAGE
install_conda() {
  local folder
  require micromamba
  folder=$(package_folder conda "$1")
  install_once "$folder" micromamba create --quiet --yes --prefix "$folder" --channel conda-forge "$1" ||
    { echo "could not install $1: it needs micromamba and conda-forge" >&2; return 1; }
  echo "$folder"
}
